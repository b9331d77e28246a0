package kvclient

import (
	"context"
	"errors"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ErrUnchanged means that PutIfChanged has written nothing.
var ErrUnchanged = errors.New("the key already has this value")

// PutIfChanged is Put, but returns the current revision and ErrUnchanged if the key already has the value, as same
// judges it. It writes a value that would end with a lease or its own TTL, and one that it cannot compare.
func (w *Writer) PutIfChanged(ctx context.Context, key string, value []byte, same func(a, b []byte) bool) (uint64, error) {
	if !kv.ValidKey(key) {
		return 0, jetstream.ErrInvalidKey
	}
	w.client.Tolerate(".GET.")
	var current *natskv.Entry
	origin, err := w.bucket.Origin(ctx) // A mirror may be behind.
	if err == nil {
		current, err = origin.Latest(ctx, key)
	}
	switch {
	case natskv.Denied(err), errors.Is(err, natskv.ErrForeignOrigin):
		w.client.Warn("writing key " + key + " without a comparison, because its current value cannot be read: " + err.Error())
	case err != nil:
		return 0, err
	case current.Exists() && same(current.Value, value) && !newEntry(origin.Name, current).temporary():
		return current.Revision, ErrUnchanged
	}
	return w.Put(ctx, key, value)
}

// temporary reports whether the value ends with a lease, a session, a lock or its own TTL.
func (e *Entry) temporary() bool { return e.Leased || e.TTL != "" && e.TTL != "never" }
