package cluster

import (
	"maps"
	"slices"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

// reconciler makes this server match what the meta group has decided, and answers the requests that wait for that.
type reconciler struct {
	c    *Cluster
	kick chan struct{} // wakes it

	heard     atomic.Bool // this server has just heard of what the meta group had decided when it was started
	current   atomic.Bool // a round has begun since, so no assignment that is acted on is older than that
	caughtUp  atomic.Bool // and the streams here match that
	recorded  bool        // and what the log had lost is in their records
	postponed []meta.Key  // streams that wait for that, see isSole and openLocal
	changes   changeQueue
	busy      []string    // accounts that wait for a hook, see runHook
	backlog   atomic.Bool // changes were taken from the meta group and may not be reconciled yet
	removed   removedReplicas
	swept     bool // see quarantineOrphans

	waiting map[meta.Key][]*readyWait // for a stream to serve a revision, or to be gone; under registry.mu
}

func newReconciler(c *Cluster) *reconciler {
	return &reconciler{c: c, kick: make(chan struct{}, 1), waiting: make(map[meta.Key][]*readyWait)}
}

func (rc *reconciler) wake() { loop.Wake(rc.kick) }

// isCurrent reports whether this server knows all that the meta group had decided when it was started.
func (rc *reconciler) isCurrent() bool { return rc.current.Load() }

// isNew reports whether an id was certainly issued after this server started, so that no earlier process had data for it.
func (rc *reconciler) isNew(id uint64) bool {
	before := rc.c.issuedAtStart.Load()
	return before != 0 && id > before
}

// readyTimeout limits the wait for a committed stream creation, update or deletion to take effect on this server. After
// that, the request's outcome is reported as unknown.
const readyTimeout = 10 * time.Second

// readyWait is a request that waits for a change of a stream to take effect on this server. The change is either a new
// revision of the stream's configuration or the stream's deletion.
type readyWait struct {
	group    uint64
	issued   uint64 // see meta.Stream.IssuedAt
	revision uint64 // 0 waits for the deletion
	assigned bool   // the new assignment is enough; the local replica may still be behind
	until    time.Time
	done     func(*Stream, error)
}

// await registers a request that waits for a change of the stream k to take effect on this server. If the change
// already has, the request completes immediately.
func (rc *reconciler) await(k meta.Key, w *readyWait) {
	w.until = time.Now().Add(readyTimeout)
	done := w.done
	w.done = func(s *Stream, err error) {
		defer panics.Contain(rc.c.opts.Logger, "meta group callback")
		done(s, err)
	}
	rc.c.registry.mu.Lock()
	rc.waiting[k] = append(rc.waiting[k], w)
	rc.c.registry.mu.Unlock()
	rc.checkKey(k)
	rc.wake()
}

// checkReady completes the requests that were waiting for the stream's latest change (see readyWait). It runs each time
// the replica has applied entries.
func (rc *reconciler) checkReady(s *Stream) {
	rc.c.registry.mu.RLock()
	n := len(rc.waiting[s.key])
	rc.c.registry.mu.RUnlock()
	if n > 0 {
		rc.checkKey(s.key)
	}
}

// checkWaits checks all waiting requests again, because a replica that falls behind applies nothing that would.
func (rc *reconciler) checkWaits() {
	rc.c.registry.mu.RLock()
	keys := slices.Collect(maps.Keys(rc.waiting)) // order: each is independent
	rc.c.registry.mu.RUnlock()
	for _, k := range keys {
		rc.checkKey(k)
	}
}

func (rc *reconciler) checkKey(k meta.Key) {
	m := rc.c.Meta()
	// Read the counter that issues stream ids before looking up the stream. If the counter shows that the stream was
	// already created and the lookup then fails to find it, the stream must have been deleted.
	known := m.Issued()
	decided := m.Stream(k)
	rc.c.registry.mu.Lock()
	s := rc.c.streams[k]
	var ready, over, rest []*readyWait
	for _, w := range rc.waiting[k] {
		switch {
		case w.fulfilled(s):
			ready = append(ready, w)
		case w.revision != 0 && w.issued <= known && (decided == nil || decided.Group != w.group):
			over = append(over, w)
		default:
			rest = append(rest, w)
		}
	}
	rc.setWaiting(k, rest)
	rc.c.registry.mu.Unlock()
	for _, w := range ready {
		w.done(s, nil)
	}
	for _, w := range over {
		w.done(nil, ErrGone)
	}
}

func (w *readyWait) fulfilled(s *Stream) bool {
	is := s != nil && s.Assignment().Group == w.group
	if w.revision == 0 {
		return !is
	}
	return is && !s.gone.Load() && (w.assigned && s.Assignment().Revision >= w.revision || s.serves(w.revision))
}

func (rc *reconciler) setWaiting(k meta.Key, ws []*readyWait) {
	if len(ws) == 0 {
		delete(rc.waiting, k)
	} else {
		rc.waiting[k] = ws
	}
}

// expireWaits fails the requests that have waited longer than readyTimeout. Their error is ErrUnknown rather than a
// refusal, because the meta group has committed the change even though it has not taken effect on this server.
func (rc *reconciler) expireWaits(now time.Time) {
	var late []*readyWait
	rc.c.registry.mu.Lock()
	for k, ws := range rc.waiting { // order: each wait is independent
		var rest []*readyWait
		for _, w := range ws {
			if w.until.Before(now) {
				late = append(late, w)
			} else {
				rest = append(rest, w)
			}
		}
		rc.setWaiting(k, rest)
	}
	rc.c.registry.mu.Unlock()
	for _, w := range late {
		w.done(nil, ErrUnknown)
	}
}
