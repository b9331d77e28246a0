package cluster

import (
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// sweepLocks starts to remove the revisions and ids of released locks, if this server leads and any are due.
func (s *Stream) sweepLocks() {
	now := s.LogTime() // Fixed, so that a busy bucket is swept in batches.
	due := func() bool {
		m := s.Machine()
		return m != nil && s.leads() && m.NeedsLockSweep(now)
	}
	if !due() || !s.markers.sweeping.CompareAndSwap(false, true) {
		return
	}
	s.c.Go(func() {
		defer s.markers.sweeping.Store(false)
		defer env{s.c}.TurnEnd()
		for due() && loop.Sleep(s.c.Ctx, markerPause) {
			if r, err := s.commit(stream.EncodeLockSweep()); err != nil || r.Err != nil {
				return // The next round of maintenance tries again.
			}
		}
	})
}
