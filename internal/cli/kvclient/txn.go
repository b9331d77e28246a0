package kvclient

import (
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// TxnResult is a committed transaction.
type TxnResult struct {
	Bucket   string `json:"bucket"`
	Revision uint64 `json:"revision"` // of the last change
	Changes  uint64 `json:"changes"`
}

// Transact commits the steps as one atomic batch.
func (c Client) Transact(ctx context.Context, bucket string, steps []Step) (*TxnResult, error) {
	store, err := c.Writable(ctx, bucket)
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	b, err := store.bucket.Origin(ctx) // Like put, write to the origin of a mirror.
	if err == nil {
		err = c.CheckMessage(b)
	}
	if err != nil {
		return nil, Explain(err, bucket, "")
	}
	bucket = b.Name
	ops := c.ops(steps)
	var puts []overwrite
	values := keyfile.Keys{}
	for _, op := range ops {
		if !op.CheckOnly && op.Operation == kv.Put {
			puts = append(puts, overwrite{natskv.Entry{Key: op.Key}, op.Header})
			values[op.Key] = op.Value
		}
	}
	if err := store.checkPriors(ctx, RulesOf(&b.Info.Config), puts); err != nil {
		return nil, err
	}
	revision, err := b.Commit(ctx, ops)
	if errors.Is(err, natskv.ErrCheckDenied) {
		revision, err = b.CommitWithCarriedChecks(ctx, ops)
	}
	switch {
	case natskv.WrongRevision(err):
		return nil, explainTransaction(ctx, b, steps, err)
	case tooLarge(err):
		longest := slices.MaxFunc(steps, func(a, b Step) int { return len(a.value) - len(b.value) })
		return nil, &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("nothing was changed: %w", err), Hints: []string{
			fmt.Sprintf("line %d: key %s has the largest value (%s); the transaction headers add about 150 bytes", longest.line, longest.key, cli.Plural(len(longest.value), "byte")),
			"show the bucket's limits: cleat kv info " + bucket}}
	case err != nil:
		return nil, Explain(err, bucket, "")
	}
	c.warnOfLifetimes(ctx, b, puts)
	store.warnOfTypes(ctx, values)
	changes := len(slices.DeleteFunc(ops, func(op natskv.Op) bool { return op.CheckOnly }))
	return &TxnResult{Bucket: bucket, Revision: revision, Changes: uint64(changes)}, nil
}

// tooLarge reports whether err means that a write exceeded the size limit of the bucket or the server.
func tooLarge(err error) bool {
	var api *jetstream.APIError
	return errors.Is(err, nats.ErrMaxPayload) || errors.As(err, &api) && api.ErrorCode == 10054
}

// ops converts steps to the operations of a transaction.
func (c Client) ops(steps []Step) []natskv.Op {
	ops := make([]natskv.Op, len(steps))
	for i, s := range steps {
		op := natskv.Op{Key: s.key, Value: s.value, Header: c.header(), Revision: s.revision, Absent: s.absent(), CheckOnly: s.op == "check"}
		if s.ttl != "" {
			op.Header.Set(jetstream.MsgTTLHeader, s.ttl)
		}
		switch s.op {
		case "del", "delete":
			op.Operation = kv.Delete
		case "purge":
			op.Operation = kv.Purge
		}
		ops[i] = op
	}
	return ops
}

// explainTransaction turns the error of a rejected transaction into one that names the input lines whose preconditions
// failed.
func explainTransaction(ctx context.Context, b *natskv.Bucket, steps []Step, cause error) error {
	e := &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("nothing was changed: %w", cause)}
	for _, s := range steps {
		if s.revision == nil && !s.absent() {
			continue
		}
		now, err := b.Newest(ctx, s.key)
		switch {
		case err != nil, s.absent() && !now.Exists():
		case now.Revision == 0 && *s.revision != 0:
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s does not exist", s.line, s.key))
		case s.absent():
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s exists, at revision %d", s.line, s.key, now.Revision))
		case now.Revision != *s.revision:
			e.Hints = append(e.Hints, fmt.Sprintf("line %d: key %s is at revision %d, not %d", s.line, s.key, now.Revision, *s.revision))
		}
	}
	return e
}
