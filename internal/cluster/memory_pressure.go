package cluster

import (
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/storage/memory"
)

// memoryPressure measures the process for the memory engines.
func memoryPressure() memory.Pressure {
	switch h := quota.ReadHeap(); {
	case h.Exhausted():
		return memory.Exhausted
	case h.Tight():
		return memory.Tight
	}
	return memory.Relaxed
}

// overfull reports whether the local replica is in memory, and must free garbage before it takes more writes.
func (s *Stream) overfull() bool {
	if l := s.local.Load(); l != nil {
		e, ok := l.engine.(*memory.Engine)
		return ok && e.Overfull()
	}
	return false
}
