package kvclient

import (
	"cmp"
	"context"
	"maps"
	"slices"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// ShapeSearch looks up the shape that covers a filter; see keyfile.Keys.Covering.
type ShapeSearch struct {
	Client Client
	Bucket string
	At     *Moment // may be nil

	// Insist also reads keys for which the server does not confirm permission, at the risk of a permission violation in
	// its log. nats-server confirms none.
	Insist bool
}

// Covering returns the entry of the shape. If there is none, unreadable is the innermost key where the user may not look.
func (s ShapeSearch) Covering(ctx context.Context, filter string) (shape jetstream.KeyValueEntry, unreadable string, err error) {
	if !kv.ValidPattern(filter) {
		return nil, "", nil // The read of the keys reports it.
	}
	b, scope, err := natskv.OpenWithGettable(ctx, s.Client.JS, s.Bucket)
	if err != nil {
		return nil, "", Explain(err, s.Bucket, "")
	}
	s.Client.Tolerate(keyfile.ShapeKey)
	for _, key := range keyfile.ShapeKeysOf(filter) {
		gettable := scope != "" && subject.Scope(scope).Matcher()(b.ReadSubject(key))
		if gettable {
			s.Insist = false // The server does report this user's permissions.
		}
		switch e, err := s.read(ctx, b, key, gettable); {
		case natskv.Denied(err):
			unreadable = cmp.Or(unreadable, key)
		case err != nil:
			return nil, "", Explain(err, s.Bucket, key)
		case e != nil && (keyfile.Keys{key: e.Value()}).Covering(filter) != "":
			return e, "", nil
		}
	}
	return nil, unreadable, nil
}

// Enclosing returns the shape above a prefix that covers its keys, or nil. existing are the keys below the prefix.
func (s ShapeSearch) Enclosing(ctx context.Context, prefix string, existing keyfile.Keys) (jetstream.KeyValueEntry, error) {
	scope := keyfile.Join(prefix, ">")
	if prefix == "" || existing.Covering(scope) != "" {
		return nil, nil
	}
	shape, unreadable, err := s.Covering(ctx, scope)
	if unreadable != "" && s.Insist && len(existing) > 0 {
		s.Client.warn(prefix + " is treated as a file of its own, because the user may not read the shape " + unreadable)
	}
	if shape == nil || keyfile.PrefixOf(shape.Key()) == prefix {
		return nil, err
	}
	return shape, nil
}

var errUnreadable = &natskv.Kind{Class: natskv.ClassDenied, Text: "the user may not read the key"}

// read returns the value of a key, or nil.
func (s ShapeSearch) read(ctx context.Context, b *natskv.Bucket, key string, gettable bool) (jetstream.KeyValueEntry, error) {
	if !gettable && !s.Insist {
		return nil, errUnreadable
	}
	if !gettable { // A watch would omit a hidden key without an error.
		if readable, err := s.Client.ReadsAll(ctx, s.Bucket, key); err != nil || !readable {
			return nil, cmp.Or[error](err, errUnreadable)
		}
	}
	switch {
	case s.At != nil && s.At.Given():
		found, _, err := Past{Client: s.Client, Bucket: s.Bucket, At: s.At}.Entries(ctx, key, true)
		if len(found) == 0 {
			return nil, err
		}
		return found[0], err
	case !gettable:
		found, err := s.Client.Entries(ctx, s.Bucket, key, false)
		return found[key], err
	}
	e, err := b.Last(ctx, key)
	if err != nil || !e.Exists() {
		return nil, err
	}
	return newEntry(s.Bucket, e), nil
}

// warnOfTypes warns if stored values contradict their shape. Like readPriors, it is silent where it cannot read.
func (w *Writer) warnOfTypes(ctx context.Context, values keyfile.Keys) {
	wanted := map[string]overwrite{}
	for key := range values { // order: into a map
		for _, shape := range keyfile.ShapeKeysAbove(key) {
			wanted[shape] = overwrite{prior: natskv.Entry{Key: shape}}
		}
	}
	reads := slices.Collect(maps.Values(wanted))
	_ = w.readPriors(ctx, reads) // A failure costs only the warning.
	shapes := keyfile.Keys{}
	for _, r := range reads {
		if r.prior.Exists() {
			shapes[r.prior.Key] = r.prior.Value
		}
	}
	if err := shapes.CheckTypes(values); err != nil {
		w.client.Warn("export --nested now fails, because " + err.Error())
	}
}
