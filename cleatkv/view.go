package cleatkv

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"iter"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv"
)

// View is a copy of the keys that match a filter, which follows the bucket until [View.Close]. It never shows a part of
// a transaction. It catches up after an outage, a skip or a restore, and keeps its last snapshot meanwhile. The server
// also reports keys that expire or are purged without a delete marker. On nats-server, the view
// polls for those, and drops them within a minute.
//
// Each change copies the index of the keys, so a view suits configuration and service lists rather than large buckets.
type View struct {
	conn  *nats.Conn
	state atomic.Pointer[viewState]
	stop  func()
}

// viewState is immutable.
type viewState struct {
	snapshot *natskv.Snapshot
	err      error
	replaced chan struct{} // closed when there is a newer state; nil in the last one
}

// View loads the keys that match a filter, such as "web.>" or "users.*.name", and follows them.
func (b *Bucket) View(ctx context.Context, filter string) (*View, error) {
	action, v := "view "+filter, &View{conn: b.api.Conn()}
	v.state.Store(&viewState{replaced: make(chan struct{})})
	set := func(s *natskv.Snapshot, err error, replaced chan struct{}) {
		close(v.state.Swap(&viewState{cmp.Or(s, v.state.Load().snapshot), err, replaced}).replaced)
	}
	v.stop = background(ctx, func(ctx context.Context) {
		b.core.FollowView(ctx, filter, func(s *natskv.Snapshot, err error) { set(s, failed(action, err), make(chan struct{})) })
		if ctx.Err() != nil {
			set(nil, errClosed, nil)
		} else {
			set(nil, failed(action, nats.ErrConnectionClosed), nil)
		}
	})
	for {
		s := v.state.Load()
		if s.snapshot != nil {
			return v, nil
		}
		if s.replaced == nil || s.err != nil && !errors.Is(s.err, ErrUnavailable) || ctx.Err() != nil {
			v.stop()
			return nil, failed(action, cmp.Or(ctx.Err(), s.err))
		}
		select {
		case <-s.replaced:
		case <-ctx.Done():
		}
	}
}

// Snapshot returns the latest state of the keys, without a request.
func (v *View) Snapshot() Snapshot { return snapshotOf(v.state.Load().snapshot) }

// Err returns nil while the view is current, and otherwise the reason why it is not. A current view still trails the
// bucket by the time that a change takes to arrive, and it needs a few seconds to notice a silent server. A view of a
// mirror is only as current as the mirror.
func (v *View) Err() error {
	if err := v.state.Load().err; err != nil || v.conn.IsConnected() {
		return err
	}
	return failed("view", errReconnecting)
}

// Updates yields the latest snapshot, and then a new one after each change, until ctx ends or the view or its
// connection is closed. A slow reader skips to the latest.
func (v *View) Updates(ctx context.Context) iter.Seq[Snapshot] {
	return func(yield func(Snapshot) bool) {
		for shown := (*natskv.Snapshot)(nil); ctx.Err() == nil; {
			s := v.state.Load()
			if s.snapshot != shown && !yield(snapshotOf(s.snapshot)) || s.replaced == nil {
				return
			}
			shown = s.snapshot
			select {
			case <-s.replaced:
			case <-ctx.Done():
			}
		}
	}
}

// Close stops following the bucket. The last snapshot stays readable.
func (v *View) Close() { v.stop() }

// Snapshot holds the keys of a [View] at one moment. It never changes.
type Snapshot struct {
	keys     map[string]*natskv.Entry
	revision uint64
}

func snapshotOf(s *natskv.Snapshot) Snapshot { return Snapshot{s.Keys, s.Revision} }

// Revision returns the revision of the latest put or delete that the snapshot includes, or 0 if there is none. An expiry
// or a stream purge without a marker changes the keys but not the revision.
func (s Snapshot) Revision() uint64 { return s.revision }

// Get returns a copy of a key's value, and whether the key exists.
func (s Snapshot) Get(key string) ([]byte, bool) {
	if e := s.keys[key]; e != nil {
		return bytes.Clone(e.Value), true
	}
	return nil, false
}

// Len returns the number of keys.
func (s Snapshot) Len() int { return len(s.keys) }

// All yields the entries in byte order of their keys.
func (s Snapshot) All() iter.Seq[Entry] {
	return func(yield func(Entry) bool) {
		for _, key := range slices.Sorted(maps.Keys(s.keys)) {
			if e := s.keys[key]; !yield(Entry{Key: key, Value: bytes.Clone(e.Value), Revision: e.Revision, Created: e.Created}) {
				return
			}
		}
	}
}
