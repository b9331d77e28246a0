package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv/lock"
)

// lockRecord is a held lock in structured output. Lease is null for a lock without a lease, and Since for a deposed
// holder.
type lockRecord struct {
	Bucket  string     `json:"bucket"`
	Key     string     `json:"key"`
	Holder  string     `json:"holder"`
	Token   uint64     `json:"token"`
	Since   *time.Time `json:"since"`
	Lease   *string    `json:"lease"`
	Waiters []string   `json:"waiters"`
	State   string     `json:"state"`
}

func listLocks(ctx context.Context, r *clientRun, args []string) error {
	bucket := args[0]
	locks, err := lock.List(ctx, r.API(), bucket)
	switch {
	case err != nil:
		return kvclient.Explain(r.Explain(err), bucket, "")
	case r.out.Structured():
		return r.out.List(project(locks, func(l lock.Info) lockRecord {
			record := lockRecord{Bucket: bucket, Key: l.Key, Holder: l.Value, Token: l.Token, Waiters: l.Waiters, State: l.State}
			if !l.Since.IsZero() {
				record.Since = new(l.Since.UTC())
			}
			if l.Lease != "" {
				record.Lease = &l.Lease
			}
			return record
		}))
	case len(locks) == 0:
		r.out.Printf("No locks are held in bucket %s\n", bucket)
		return nil
	}
	t := r.style.NewTable("Locks in "+bucket, "Key", "Holder", "Token", "Since", "Lease", "Waiters", "State")
	named := func(value string) string { return cmp.Or(value, "(no value)") }
	for _, l := range locks {
		since := "unknown"
		if !l.Since.IsZero() {
			since = cli.Time(l.Since)
		}
		t.AppendRow([]any{l.Key, cli.Abbreviate(r.style.Display([]byte(named(l.Value)))), l.Token, since, cmp.Or(l.Lease, "none"),
			strings.Join(project(l.Waiters, named), ", "), l.State})
	}
	cli.Render(r.out, t)
	return nil
}

// forceRelease frees the lock of a dead holder, after a confirmation unless force is set.
func (r *clientRun) forceRelease(ctx context.Context, bucket, key string, token uint64, force bool) error {
	question := fmt.Sprintf("Release %s > %s from the holder with token %d? If it is still running, the lock will have two holders.", bucket, key, token)
	if err := r.confirm(ctx, force, question, "Nothing was released"); err != nil {
		return err
	}
	err := kvclient.Explain(r.Explain(lock.ForceRelease(ctx, r.API(), bucket, key, token)), bucket, key)
	deleteKey := "to take the lock away within one TTL: cleat kv del " + cli.Words(bucket, key)
	switch {
	case errors.Is(err, lock.ErrWrongToken):
		return cli.WithHints(err, "show the current token: cleat lock "+bucket+" --list",
			"if that shows this token, the holder uses ordinary writes; "+deleteKey)
	case errors.Is(err, lock.ErrCannotForce):
		return cli.WithHints(err, deleteKey)
	case err != nil:
		return err
	}
	r.out.Printf("Released %s > %s from the holder with token %d\n", bucket, key, token)
	return nil
}
