package jetstream

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/stream"
)

// A stream is incomplete while it is being restored. It may hold superseded values and lacks its last revision, so it
// refuses reads and writes. If the server that runs the restore dies, the stream's leader deletes the stream.

const (
	restoreBeat = 5 * time.Second
	// restoreAbandoned is how long an incomplete stream's log must be idle before the restore counts as dead. It
	// exceeds restoreStall, because servers up to 0.3 send no heartbeats.
	restoreAbandoned = 45 * time.Second
)

// activeRestores counts the restores that run on this server.
type activeRestores struct {
	mu    sync.Mutex
	count map[meta.Key]int
}

func (a *activeRestores) add(key meta.Key, n int) (now int) {
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.count == nil {
		a.count = map[meta.Key]int{}
	}
	a.count[key] += n
	if a.count[key] == 0 {
		delete(a.count, key)
	}
	return a.count[key]
}

// restoreReaper deletes an incomplete stream whose restore has died, or the empty stream that the restore was about to
// replace. It acts only on the stream's leader.
type restoreReaper struct {
	h     *hosted
	timer *delivery.Timer

	wasRetired atomic.Bool

	// The timer's callback owns the fields below.
	applied uint64
	since   int64 // when applied last changed, on the timer's clock
}

func newRestoreReaper(h *hosted) part {
	r := &restoreReaper{h: h}
	r.timer = h.svc.delivery.NewTimer(h.stream.Account(), r.check)
	return r
}

func (r *restoreReaper) Updated()       { r.schedule() }
func (r *restoreReaper) LeaderChanged() { r.Applied() }
func (r *restoreReaper) Stop()          { r.timer.Stop() }

func (r *restoreReaper) Applied() {
	if retired := r.retired(); retired != r.wasRetired.Load() {
		r.wasRetired.Store(retired)
		r.schedule()
	}
}

func (r *restoreReaper) retired() bool {
	m := r.h.stream.Machine()
	return m != nil && m.Retired()
}

func (r *restoreReaper) schedule() {
	if cs := r.h.stream; (cs.Config().Incomplete() || r.retired()) && !cs.Gone() {
		r.timer.Set(r.h.svc.delivery.Now() + int64(time.Second))
	}
}

func (r *restoreReaper) check() {
	defer r.schedule()
	svc, cs, m := r.h.svc, r.h.stream, r.h.stream.Machine()
	now, key := svc.delivery.Now(), meta.Key{Account: cs.Account(), Name: cs.Name()}
	retired := r.retired()
	if m == nil || !retired && !cs.Config().Incomplete() || !svc.started.Load() || !cs.IsLeader() || svc.backups.restores.add(key, 0) > 0 {
		r.since = 0
		return
	}
	if applied := m.Applied().Index; applied != r.applied && !retired || r.since == 0 {
		r.applied, r.since = applied, now
	}
	if svc.opts.Clustered && now-r.since < int64(restoreAbandoned) { // The restore may be running on another server.
		return
	}
	r.since = 0
	remove := func() {
		svc.cluster.DeleteExactly(cs, func(_ *meta.Stream, err error) {
			if err == nil {
				svc.log.Warn("Deleted a stream whose restore was interrupted; restore it again", "account", key.Account, "stream", key.Name)
			}
		})
	}
	if retired { // Its restore may be about to resume the writes.
		retire(cs, stream.RetiredForGood, func(err error) {
			if err == nil {
				go remove()
			}
		})
		return
	}
	svc.cluster.ReadMeta(func(err error) { // The restore may have completed without this server's knowledge.
		if current := svc.cluster.Meta().Stream(key); err == nil && current != nil && current.Config.Incomplete() {
			remove()
		}
	})
}
