package kvclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Moment is a command-line flag value that selects a past state of a bucket, by revision or time. The first read
// converts a relative time such as "10m ago" to an absolute one, so all reads with one Moment see the same state. The
// zero value selects the present.
type Moment struct {
	text   string
	when   cli.When
	req    api.ReadAtRequest
	before uint64 // the change that the moment precedes, if it was given that way

	txn    *api.Transaction // that wrote the revision; it selects the keys of all reads so far
	warned bool             // of a split transaction
}

// momentAt returns the moment of a revision.
func momentAt(revision uint64) *Moment {
	return &Moment{text: fmt.Sprint("revision ", revision), req: api.ReadAtRequest{Revision: &revision}}
}

// addRead records the transaction that a read has reported. Separate reads can split one, although none does by itself.
func (m *Moment) addRead(txn *api.Transaction) {
	if txn != nil && m.txn != nil {
		txn.Applied, txn.Pending = txn.Applied || m.txn.Applied, txn.Pending || m.txn.Pending
	}
	m.txn = cmp.Or(txn, m.txn)
}

// Given reports whether the flag was set.
func (m *Moment) Given() bool { return m.text != "" }

// Type implements pflag.Value.
func (m *Moment) Type() string { return "TIME|REVISION" }

// String returns the moment in a form that Set accepts. Once the moment has been used to read a bucket, a relative time
// such as "10m ago" is shown as an absolute one.
func (m *Moment) String() string {
	if m.req.Time != nil && m.before == 0 {
		return m.req.Time.Format(time.RFC3339Nano)
	}
	return m.text
}

// Flag returns the flag of kv rollback that selects the moment, and its value.
func (m *Moment) Flag() []string {
	if m.before > 0 {
		return []string{"--before", strconv.FormatUint(m.before, 10)}
	}
	return []string{"--to", strings.TrimPrefix(m.String(), "revision ")}
}

// MomentBefore returns the moment just before a revision, or before its whole transaction. Its String is only for people.
func MomentBefore(revision uint64) *Moment {
	return &Moment{text: fmt.Sprint("the state before revision ", revision), before: revision, req: api.ReadAtRequest{Before: revision}}
}

// Before returns the argument of MomentBefore, or 0.
func (m *Moment) Before() uint64 { return m.before }

// FirstUndone returns the first revision after the moment, or 0 if the bucket has not been read at it.
func (m *Moment) FirstUndone() uint64 {
	if m.req.Revision == nil {
		return 0
	}
	return *m.req.Revision + 1
}

// revision returns the revision by which the moment was given, if it was.
func (m *Moment) revision() (uint64, bool) {
	if m.req.Revision == nil || m.req.Time != nil {
		return 0, false
	}
	return *m.req.Revision, true
}

// Set parses a revision or a time; see cli.ParseTime.
func (m *Moment) Set(text string) error {
	*m = Moment{text: strings.TrimSpace(text)}
	if revision, err := strconv.ParseUint(m.text, 10, 64); err == nil {
		m.req.Revision = &revision
		return nil
	}
	var err error
	if m.when, err = cli.ParseTime(text); errors.Is(err, cli.ErrTimeForm) {
		return errors.New("use a revision, or " + cli.TimeForms)
	}
	m.req.Ago = m.when.Ago
	if !m.when.Time.IsZero() {
		m.req.Time = new(m.when.At(time.Time{}))
	}
	return err
}

// Resolve returns the moment as a revision, or else as a time. It fixes a relative time, measured from now.
func (m *Moment) Resolve(now time.Time) (revision *uint64, at time.Time) {
	if revision, ok := m.revision(); ok {
		return &revision, at
	}
	if m.req.Time == nil {
		m.req.Time, m.req.Ago = new(m.when.At(now).UTC()), 0
	}
	return nil, m.req.Time.UTC()
}

// Past reads a bucket as it was at a time or revision that its server still knows.
type Past struct {
	Client
	Bucket string
	At     *Moment
}

func (c Past) open(ctx context.Context, filter string) (*natskv.Bucket, error) {
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err == nil && !b.Retains() {
		err = c.notRetained(ctx, b, filter)
	}
	return b, Explain(err, c.Bucket, "")
}

func (c Past) notRetained(ctx context.Context, b *natskv.Bucket, filter string) error {
	return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("bucket %s has no retention window", c.Bucket),
		Hints: append(c.unknownHints(ctx, b, filter), "retain past revisions from now on: cleat kv edit "+c.Bucket+" --retain 24h")}
}

func (c Past) read(ctx context.Context, b *natskv.Bucket, filter string) ([]api.PastEntry, error) {
	entries, txn, err := b.ReadAt(ctx, filter, &c.At.req)
	c.At.addRead(txn)
	var refused *jetstream.APIError
	switch answered := errors.As(err, &refused); {
	case answered && uint16(refused.ErrorCode) == api.ErrMomentUnavailable.ErrCode:
		e := &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("bucket %s: %s", c.Bucket, refused.Description)}
		if strings.Contains(refused.Description, "outside the retention window") { // The same code also refuses the future.
			e.Hints = c.unknownHints(ctx, b, filter)
		}
		return nil, e
	case answered && uint16(refused.ErrorCode) == api.ErrNotRetained.ErrCode:
		return nil, c.notRetained(ctx, b, filter)
	case answered && uint16(refused.ErrorCode) == api.ErrInvalidJSON.ErrCode:
		return nil, OldServerError("reading that moment")
	case natskv.NoSuchRequest(err) && !natskv.Denied(err):
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the server does not support retention windows"),
			Hints: c.unknownHints(ctx, b, filter)}
	}
	return entries, Explain(err, c.Bucket, filter)
}

// warnOfSplit warns, once, if the keys that were read have only a part of a transaction.
func (c Past) warnOfSplit() {
	if t := c.At.txn; t.Split() && !c.At.warned {
		c.At.warned = true
		c.warn(fmt.Sprintf("that moment is inside a transaction, so no reader saw these values together; use revision %d (before it) or %d (after it)",
			t.From-1, t.To))
	}
}

func (c Past) entry(e *api.PastEntry) jetstream.KeyValueEntry { return pastEntry(c.Bucket, e) }

// Get returns the entries of keys, in the order given. If some keys had no value, it returns the others together with
// an error.
func (c Past) Get(ctx context.Context, keys []string) ([]jetstream.KeyValueEntry, error) {
	b, err := c.open(ctx, keys[0])
	if err != nil {
		return nil, err
	}
	found := make([]jetstream.KeyValueEntry, 0, len(keys))
	var missing, hints []string
	for _, key := range keys {
		if !kv.ValidKey(key) {
			return nil, Explain(jetstream.ErrInvalidKey, c.Bucket, key)
		}
		switch entries, err := c.read(ctx, b, key); {
		case err != nil:
			return nil, err
		case len(entries) == 0 || entries[0].Deleted:
			missing = append(missing, key)
		case entries[0].Erased:
			missing, hints = append(missing, key), append(hints, key+" had a value then, but a full disk or a purge has erased it", c.BackupHint(&b.Info.Config, key))
		default:
			found = append(found, c.entry(&entries[0]))
		}
	}
	c.warnOfSplit()
	if len(missing) > 0 {
		err = &cli.Error{Code: cli.ExitNotFound, Hints: hints,
			Err: fmt.Errorf("key not found: %s > %s at %s", c.Bucket, strings.Join(missing, ", "), c.At)}
	}
	return found, err
}

// Entries returns the past entries of the keys that match filter, sorted by key. The entries include their values only
// if the values argument is true. Keys whose past value has been erased are listed in erased instead.
func (c Past) Entries(ctx context.Context, filter string, values bool) (found []jetstream.KeyValueEntry, erased []string, err error) {
	b, err := c.open(ctx, filter)
	if err != nil {
		return nil, nil, err
	}
	c.At.req.NoValues = !values
	entries, err := c.read(ctx, b, filter)
	c.warnOfSplit()
	for i := range entries {
		if e := &entries[i]; e.Erased {
			erased = append(erased, e.Key)
		} else if !e.Deleted {
			found = append(found, c.entry(e))
		}
	}
	if len(erased) > 0 {
		c.warn(c.Target.Suggest("a full disk or a purge has erased values, but " + c.BackupHint(&b.Info.Config, filter)))
	}
	return found, erased, err
}
