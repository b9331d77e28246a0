package kvclient

import (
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
	text string
	when cli.When
	req  api.ReadAtRequest
}

// Given reports whether the flag was set.
func (m *Moment) Given() bool { return m.text != "" }

// Type implements pflag.Value.
func (m *Moment) Type() string { return "TIME|REVISION" }

// String returns the moment in a form that Set accepts. Once the moment has been used to read a bucket, a relative time
// such as "10m ago" is shown as an absolute one.
func (m *Moment) String() string {
	if m.req.Time != nil {
		return m.req.Time.Format(time.RFC3339Nano)
	}
	return m.text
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
	if m.req.Ago = m.when.Ago; !m.when.Time.IsZero() {
		m.req.Time = new(m.when.At(time.Time{}))
	}
	return err
}

// Past reads a bucket as it was at a time or revision within its retention window.
type Past struct {
	Client
	Bucket string
	At     *Moment
}

func (c Past) open(ctx context.Context) (*natskv.Bucket, error) {
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err == nil && !b.Retains() {
		err = c.notRetained()
	}
	return b, Explain(err, c.Bucket, "")
}

func (c Past) notRetained() error {
	return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("bucket %s has no retention window", c.Bucket),
		Hints: []string{"retain past revisions from now on: cleat kv edit " + c.Bucket + " --retain 24h"}}
}

func (c Past) read(ctx context.Context, b *natskv.Bucket, filter string) ([]api.PastEntry, error) {
	entries, err := b.ReadAt(ctx, filter, &c.At.req)
	var refused *jetstream.APIError
	switch answered := errors.As(err, &refused); {
	case answered && uint16(refused.ErrorCode) == api.ErrMomentUnavailable.ErrCode:
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("bucket %s: %s", c.Bucket, refused.Description)}
	case answered && uint16(refused.ErrorCode) == api.ErrNotRetained.ErrCode:
		return nil, c.notRetained()
	case natskv.Unsupported(err) && !natskv.Denied(err):
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the server does not support retention windows")}
	}
	return entries, Explain(err, c.Bucket, filter)
}

func (c Past) entry(e *api.PastEntry) jetstream.KeyValueEntry { return pastEntry(c.Bucket, e) }

// Get returns the entries of keys, in the order given. If some keys had no value, it returns the others together with
// an error.
func (c Past) Get(ctx context.Context, keys []string) ([]jetstream.KeyValueEntry, error) {
	b, err := c.open(ctx)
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
			missing, hints = append(missing, key), append(hints, key+" had a value then, but a purge has erased it")
		default:
			found = append(found, c.entry(&entries[0]))
		}
	}
	if len(missing) > 0 {
		err = &cli.Error{Code: cli.ExitNotFound, Hints: hints,
			Err: fmt.Errorf("key not found: %s > %s at %s", c.Bucket, strings.Join(missing, ", "), c.At)}
	}
	return found, err
}

// Entries returns the past entries of the keys that match filter, sorted by key. The entries include their values only
// if the values argument is true. Keys whose past value has been erased are listed in erased instead.
func (c Past) Entries(ctx context.Context, filter string, values bool) (found []jetstream.KeyValueEntry, erased []string, err error) {
	b, err := c.open(ctx)
	if err != nil {
		return nil, nil, err
	}
	c.At.req.NoValues = !values
	entries, err := c.read(ctx, b, filter)
	for i := range entries {
		if e := &entries[i]; e.Erased {
			erased = append(erased, e.Key)
		} else if !e.Deleted {
			found = append(found, c.entry(e))
		}
	}
	return found, erased, err
}
