package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/cli/kvdiff"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

func (k *kvCommand) historyCommand() *cobra.Command {
	var retained bool
	cmd := &cobra.Command{
		Use:   "history <bucket> <key>",
		Short: "Show the history of a key",
		Long: `Shows the revisions of a key, oldest first. For a directory, the table names the files that each revision changed.

The table includes the revisions in the bucket's retention window. The formats of -o include them only with --retained.`,
		Example:           `  cleat kv history CONFIG db.host`,
		Args:              cli.Args("<bucket> <key>"),
		ValidArgsFunction: k.completeKey,
	}
	cli.Negatable(cmd.Flags(), &retained, "retained", false, "include the revisions in the retention window")
	cmd.RunE = k.run(func(ctx context.Context, r *clientRun, args []string) error {
		b, err := r.openAsClient(ctx, args[0])
		if err != nil {
			return kvclient.Explain(err, args[0], args[1])
		}
		if cli.Changed(cmd.Flags(), "retained") {
			return kvclient.Explain(r.showHistory(ctx, b, args[1], retained), b.Name, args[1])
		}
		err = r.showHistory(ctx, b, args[1], !r.out.Structured())
		if b.Retains() && !r.out.Structured() && kvclient.WindowUnreadable(err) {
			refusal := err
			if err = r.showHistory(ctx, b, args[1], false); err == nil {
				note("warning: omitting the retention window: " + refusal.Error())
			}
		}
		return kvclient.Explain(err, b.Name, args[1])
	})
	return cmd
}

// history returns the revisions of a key, oldest first. It fails if there are none.
func (r *clientRun) history(ctx context.Context, b *natskv.Bucket, key string, retained bool) ([]jetstream.KeyValueEntry, error) {
	var all []jetstream.KeyValueEntry
	o := kvclient.ChangeOptions{Retained: retained, OnCutoff: func(start time.Time) {
		if b.Info.TimeStamp.Sub(start) < b.Retention() { // The window is shorter than the user expects.
			noteWindowStart(start)
		}
	}}
	err := r.Changes(ctx, b, key, o, func(e *kvclient.Entry) error {
		if !e.Erased {
			all = append(all, e)
		}
		return nil
	})
	if err == nil && len(all) == 0 {
		err = jetstream.ErrKeyNotFound
	}
	return all, err
}

func (r *clientRun) showHistory(ctx context.Context, b *natskv.Bucket, key string, retained bool) error {
	history, err := r.history(ctx, b, key, retained)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return r.ExplainNoHistory(ctx, b, key)
	} else if err != nil {
		return err
	}
	headers, audited := []any{"Key", "Revision", "Op", "Created", "Length", "Value"}, r.Audited(ctx, b)
	switch {
	case r.out.Structured() && audited:
		return r.out.List(project(history, newAuditedRecord))
	case r.out.Structured():
		return r.out.List(project(history, newEntryRecord))
	case audited:
		headers = append(headers, "Writer", "Message")
	}
	t := r.style.NewTable(fmt.Sprintf("History for %s > %s", b.Name, key), headers...)
	var directories kvdiff.Directories
	for _, e := range history {
		row := []any{e.Key(), e.Revision(), operation(e), cli.Time(e.Created()), cli.Comma(len(e.Value())), r.excerpt(e, &directories)}
		if a := e.(*kvclient.Entry); audited {
			row = append(row, writerText(a.Writer), a.Message)
		}
		t.AppendRow(row)
	}
	cli.Render(r.out, t)
	return nil
}

// excerpt shortens a value to one line, or describes a directory.
func (r *clientRun) excerpt(e jetstream.KeyValueEntry, directories *kvdiff.Directories) string {
	if files := directories.Describe(e.Key(), e.Revision(), e.Value()); files != nil {
		return r.filesCell(files)
	}
	return escape.Line(cli.Abbreviate(r.style.Display(e.Value())))
}

func (k *kvCommand) revertCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:   "revert <bucket> <key> <revision>",
		Short: "Restore the value that a key had at an earlier revision",
		Long: `Restores the value that a revision wrote. The revision must be in the key's history or in the retention window.

The key gets that revision's TTL again, counted from now, and returns to its lease. If that lease has ended, the revert
is refused.`,
		Example:           `  cleat kv revert CONFIG db.host 41`,
		Args:              endingInRevision("<bucket> <key> <revision>"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			revision, err := parseRevision(args[2])
			if err != nil {
				return err
			}
			return kvclient.Explain(r.revert(ctx, args[0], args[1], revision, force), args[0], args[1])
		}),
	}
	cli.Negatable(cmd.Flags(), &force, "force", false, "revert without confirmation")
	return cmd
}

// revert stores the value of an old revision again. It uses compare-and-swap, so that a write that arrives during the
// confirmation prompt is not lost.
func (r *clientRun) revert(ctx context.Context, bucket, key string, revision uint64, force bool) error {
	store, err := r.Writable(ctx, bucket)
	if err != nil {
		return err
	}
	b, err := r.OpenForKey(ctx, bucket, key)
	if err != nil {
		return err
	}
	var latest *kvclient.Entry
	history, err := r.history(ctx, b, key, false)
	switch {
	case errors.Is(err, jetstream.ErrKeyNotFound) && b.Retains(): // The key has expired, or was compacted away.
	case err != nil:
		return err
	case len(history) == 1 && !b.Retains():
		return errors.New("cannot revert key in a bucket where history=1")
	default:
		latest = history[len(history)-1].(*kvclient.Entry)
	}
	old, err := r.Get(ctx, b, key, revision)
	if err != nil {
		return kvclient.ExplainRevision(err, bucket, key, revision)
	}
	if !force {
		fmt.Fprintf(r.out, "Revision: %d\n\n%s\n\n", old.Revision(), r.excerpt(old, new(kvdiff.Directories)))
	}
	if err := r.confirm(ctx, force, "Really revert to revision "+strconv.FormatUint(revision, 10), ""); err != nil {
		return err
	}
	if _, err := store.Revert(ctx, old, latest); err != nil {
		return r.ExplainWrite(ctx, err, bucket, key)
	}
	return r.showHistory(ctx, b, key, false)
}
