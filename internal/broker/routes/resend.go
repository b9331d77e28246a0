package routes

import (
	"errors"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/peer"
)

const resendAfter = 100 * time.Millisecond

// resender repeats announcements, such as new subscriptions, that did not fit into a peer's send queue. Core messages
// of any account can fill that queue. Without a resend, the peer would forward no messages for the missed subscription
// until it reconnects.
type resender struct {
	mu      sync.Mutex
	pending map[uint64]bool // by server
}

// sent reports whether the send that returned err succeeded. If the peer's queue was full, it schedules a call to
// resend, unless one is already scheduled. An unreachable peer needs no retry, because it receives all announcements
// again when it reconnects.
func (r *resender) sent(server uint64, err error, resend func()) bool {
	if !errors.Is(err, peer.ErrFull) {
		return err == nil
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.pending[server] {
		return false
	}
	if r.pending == nil {
		r.pending = make(map[uint64]bool)
	}
	r.pending[server] = true
	time.AfterFunc(resendAfter, func() {
		r.mu.Lock()
		delete(r.pending, server)
		r.mu.Unlock()
		resend()
	})
	return false
}
