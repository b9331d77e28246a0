package lease

import (
	"maps"
	"sync"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
)

// heirReview finds the sessions that a restarted process has inherited; see stream.LeaseTable.Abandoned. A leaf
// connection is exempt, because it carries many clients. Only a connection's own server knows its kind, so that server
// is asked first.
type heirReview struct {
	mu      sync.Mutex
	asking  bool
	clients map[string]bool // the abandoned sessions whose connection is known not to be a leaf connection
}

// abandoned returns the ids of the sessions that their connection no longer keeps alive. It does not block.
func (h *heirReview) abandoned(k *Keeper, table *stream.LeaseTable, held map[string]bool) map[string]bool {
	h.mu.Lock()
	var unknown []stream.Lease
	known := make(map[string]bool)
	for _, l := range table.Abandoned(k.stream.LogTime()) {
		if h.clients[l.ID] {
			known[l.ID] = true
		} else if held[l.ID] && !h.asking {
			unknown = append(unknown, l)
		}
	}
	h.clients, h.asking = maps.Clone(known), h.asking || len(unknown) > 0
	h.mu.Unlock()
	if len(unknown) > 0 {
		h.ask(k, table, unknown)
	}
	return known
}

func (h *heirReview) ask(k *Keeper, table *stream.LeaseTable, sessions []stream.Lease) {
	page := make([]api.LeaseInfo, len(sessions))
	for i, l := range sessions {
		page[i].ID = l.ID
	}
	k.NameOwners(sessions, page, func() {
		h.mu.Lock()
		defer h.mu.Unlock()
		h.asking = false
		for _, l := range page {
			switch {
			case l.Owner == nil: // The next check asks again.
			case l.Owner.Via == api.ViaLeafNode:
				table.KeepInherited(l.ID)
			default:
				h.clients[l.ID] = true
			}
		}
	})
}

// disown returns the bindings that take the abandoned sessions among due from their connections. Otherwise the end of
// such a session would disconnect the restarted process.
func disown(due []stream.Lease, abandoned map[string]bool, now int64) (binds []stream.Lease) {
	for _, l := range due {
		if abandoned[l.ID] {
			binds = append(binds, stream.Lease{ID: l.ID, Since: now})
		}
	}
	return binds
}
