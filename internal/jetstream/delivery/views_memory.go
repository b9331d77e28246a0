package delivery

import (
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// overtakenBytes is how much must have been written since a view was frozen for it to be worth expiring.
const overtakenBytes = 1 << 20

// ExpireOvertakenViews expires the frozen views that keep overwritten values of memory streams. It is for a server that is
// near its memory limit. Their watchers skip to the newest value of each key, which can end a listing early. So the views
// of watchers that are still reading expire only if all is set.
func (s *Service) ExpireOvertakenViews(all bool) {
	s.mu.RLock()
	sets := slices.Collect(maps.Values(s.sets))
	s.mu.RUnlock()
	for _, set := range sets {
		now := set.sched.clock.now()
		for _, c := range set.overtakenViews(now, all) {
			c.locked(func() { c.machine.ExpireFirstView(now) })
			c.wake()
		}
	}
}

func (s *Set) overtakenViews(now int64, all bool) (owners []*Consumer) {
	m := s.group.Machine()
	if m == nil || s.tracking.storage != api.MemoryStorage {
		return nil
	}
	written, b := int64(m.WrittenBytes()), s.sched.views.of(api.MemoryStorage)
	b.mu.Lock()
	defer b.mu.Unlock()
	for v := s.newestView; v != nil; v = v.older {
		if written-v.written > overtakenBytes && (all || now-v.active.Load() >= int64(viewStall)) {
			owners = append(owners, v.owner)
		}
	}
	return owners
}
