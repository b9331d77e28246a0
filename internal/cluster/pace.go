package cluster

import (
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/replica"
)

// paceMax is how far in time the voters that a membership change relies on may trail the leader.
const paceMax = 2 * time.Second

// pace times how long members take to reach a commit index. A count of entries cannot tell whether they are current:
// a few large entries take minutes on a narrow link, and some follower always trails under load.
type pace struct {
	mu    sync.Mutex
	index uint64
	since time.Time // when index was the commit index
}

// kept reports whether a majority of the members has stored what was committed at most paceMax ago. The caller polls.
func (p *pace) kept(st *replica.Status, members []uint64, now time.Time) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	if now.Sub(p.since) > paceMax {
		p.index, p.since = st.Committed, now
	}
	return st.Stores(members, p.index)
}
