package kvclient

import (
	"cmp"
	"context"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// State is the watched keys at one moment, which is never inside a transaction.
type State struct {
	Keys keyfile.Keys
	Version

	Losses   int    // how often keys have gone that were neither deleted nor expired
	LastLoss string // what happened then, as a clause
	Hidden   string // a key that is missing because the user may no longer read it, or ""

	Gone   map[string]Absence // what the watch has learned about missing keys since the previous call
	Lookup Lookup

	snapshot   *natskv.Snapshot
	departures int // how many the watch had recorded at the snapshot
}

// OnState calls fn at the start, after each burst of changes, and once a minute, so that fn can repair its output. An
// error from fn is reported, and the call is repeated.
func (f *Follower) OnState(ctx context.Context, fn func(*State) error) error {
	b, err := f.open(ctx)
	if err != nil {
		return err
	}
	w := &stateWatch{Follower: f, bucket: b}
	d := debouncer[State]{quiet: f.Debounce, promptStart: true, repeat: time.Tick(repeatEvery), notify: f.Notify}
	return d.run(ctx, w.run, func(s State) error {
		s.Keys = make(keyfile.Keys, len(s.snapshot.Keys))
		s.Filter, s.Epoch, s.Digest = f.Filter, s.snapshot.Epoch, digest(s.snapshot.Keys)
		for key, e := range s.snapshot.Keys { // order: into a map
			s.Keys[key] = e.Value
		}
		s.Gone, s.Lookup = w.journal.take(s.departures), Lookup{f.Client, f.Bucket, f.section()}
		return fn(&s)
	})
}

func (f *Follower) section() string { return cmp.Or(f.Section, f.Filter) }

// stateWatch turns the snapshots of a view into states. It finds out why keys have gone without a marker.
type stateWatch struct {
	*Follower
	bucket   *natskv.Bucket
	state    State
	journal  journal
	hidden   []string // missing keys that are not known to be readable
	reported string   // Hidden in the last delivered state
}

func (w *stateWatch) run(ctx context.Context, changed func(State)) error {
	backoff := natskv.Backoff{Max: 5 * time.Second}
	for !w.Conn.IsClosed() {
		err := w.follow(ctx, changed)
		if ctx.Err() != nil || natskv.Permanent(err) && w.state.snapshot == nil {
			return Explain(cmp.Or(ctx.Err(), err), w.Bucket, w.Filter)
		}
		w.report(err)
		backoff.Sleep(ctx)
	}
	return nats.ErrConnectionClosed
}

// follow runs one view, until it must be loaded again or a snapshot cannot be assessed.
func (w *stateWatch) follow(ctx context.Context, changed func(State)) (failure error) {
	ctx, stop := context.WithCancel(ctx)
	defer stop()
	// Access is checked before the view loads, because a view that is older than a new grant lacks its keys.
	// While the reported key stays hidden, loading the view would be useless.
	if err := w.findHidden(ctx); err != nil || w.reported != "" && w.state.Hidden == w.reported {
		return err
	}
	var last *natskv.Snapshot
	var marked uint64 // the revision of the latest marker since last
	departed := func(d natskv.Departure) {
		w.journal.add(d)
		if d.Marker != nil {
			marked = max(marked, d.Marker.Revision)
		}
	}
	w.bucket.FollowViewAndDepartures(ctx, w.Filter, func(s *natskv.Snapshot, err error) {
		if err != nil && w.state.snapshot == nil && natskv.Permanent(err) {
			failure = err
			stop()
		}
		if ctx.Err() != nil {
			return
		}
		w.report(err)
		departures := w.journal.count() // The delete of a lost key is news, although the snapshot is the same.
		if s == nil || s == last && departures == w.state.departures {
			return
		}
		if failure = w.assess(ctx, s, last); failure == nil {
			if s != last {
				w.state.Revision, marked = s.Revision, 0
			}
			w.state.Revision = max(w.state.Revision, marked) // A key that came and went leaves the snapshot the same.
			w.state.snapshot, last, w.reported = s, s, w.state.Hidden
			w.state.departures = departures
			changed(w.state)
		}
		if failure != nil || w.state.Hidden != "" {
			stop()
		}
	}, departed)
	return failure
}

// assess records whether keys were lost on the way to a snapshot. last is the previous one of the same view, or nil.
func (w *stateWatch) assess(ctx context.Context, s, last *natskv.Snapshot) error {
	old := w.state.snapshot
	if old == nil {
		return w.suspect(ctx, slices.DeleteFunc(slices.Clone(w.Expected), func(key string) bool { return s.Keys[key] != nil }))
	}
	if last != nil && s.Vanished == last.Vanished && s.Epoch == last.Epoch {
		return nil
	}
	b, err := w.bucket.Reopen(ctx)
	if err != nil {
		return err
	}
	var gone []string
	var expired uint64
	for _, key := range slices.Sorted(maps.Keys(old.Keys)) {
		if s.Keys[key] == nil && hasExpired(old.Keys[key], b.Info) {
			expired++
		} else if s.Keys[key] == nil && subject.Match(w.section(), key) {
			gone = append(gone, key)
		}
	}
	switch {
	case s.Epoch != old.Epoch:
		w.state.LastLoss = "the bucket was recreated or restored"
	case len(gone) == 0, last != nil && s.Vanished-last.Vanished <= expired:
		return nil
	default:
		w.state.LastLoss = "keys were purged from the bucket's stream"
	}
	w.state.Losses++
	return w.suspect(ctx, gone)
}

// suspect checks whether missing keys are hidden from the user.
func (w *stateWatch) suspect(ctx context.Context, gone []string) error {
	if w.AcceptHidden {
		return nil
	}
	w.hidden = append(w.hidden, gone...)
	if w.state.Hidden != "" {
		return nil
	}
	return w.findHidden(ctx)
}

// findHidden sets State.Hidden to the first lost key that the user may not read, and forgets those before it.
func (w *stateWatch) findHidden(ctx context.Context) error {
	if len(w.hidden) == 0 {
		return nil
	}
	all, err := w.ReadsAll(ctx, w.Bucket, w.Filter)
	if err != nil {
		return err
	}
	for ; !all && len(w.hidden) > 0; w.hidden = w.hidden[1:] {
		if readable, err := w.ReadsAll(ctx, w.Bucket, w.hidden[0]); err != nil || !readable {
			w.state.Hidden = w.hidden[0]
			return err
		}
	}
	w.hidden, w.state.Hidden = nil, ""
	return nil
}

// hasExpired reports whether the TTL of an entry, or else that of its bucket, had ended when info was read.
func hasExpired(e *natskv.Entry, info *jetstream.StreamInfo) bool {
	ttl, own := info.Config.MaxAge, e.Header.Get(jetstream.MsgTTLHeader)
	if d := parseTTL(own); d > 0 {
		ttl = min(d, cmp.Or(ttl, d))
	}
	return ttl > 0 && own != "never" && e.Created.Add(ttl).Before(info.TimeStamp.Add(clockSlack))
}
