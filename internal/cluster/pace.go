package cluster

import (
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
)

// paceMax is the most replication lag that a majority of the new voters may have for a membership change to proceed.
const paceMax = 2 * time.Second

// pace measures replication lag in time. A count of entries cannot tell whether a follower is current:
// a few large entries take minutes on a narrow link, and some follower always trails under load.
type pace struct {
	mu    sync.Mutex
	index uint64
	since time.Time // when index was the commit index
}

// kept reports whether a majority of the members has reached a commit index that was sampled within the last paceMax.
// It does not block, so the caller must poll.
func (p *pace) kept(st *replica.Status, members []uint64, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.since) > paceMax {
		p.index, p.since = st.Committed, now
	}
	return st.Stores(members, p.index)
}
