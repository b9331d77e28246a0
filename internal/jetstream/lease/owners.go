package lease

import (
	"encoding/json"
	"maps"
	"sync"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/stream"
)

// OwnersRoute is the request with which a bucket's leader asks another server who holds some sessions, of which it knows
// only hashes. The request is a JSON list of broker.Owner, and the reply maps the Conn of each open connection to an
// api.Writer.
const OwnersRoute = "CLEAT.OWNERS"

// AnswerOwners returns the reply to a request on OwnersRoute, and reports whether the request is well-formed.
func AnswerOwners(b *broker.Broker, request []byte) (reply []byte, ok bool) {
	var owners []broker.Owner
	if json.Unmarshal(request, &owners) != nil {
		return nil, false
	}
	reply, err := json.Marshal(localOwners(b, owners))
	return reply, err == nil
}

func localOwners(b *broker.Broker, owners []broker.Owner) map[uint64]*api.Writer {
	found := make(map[uint64]*api.Writer)
	for i, o := range owners {
		for _, c := range b.ClientsOf(owners[i : i+1]) {
			w := api.Writer{Account: c.Account().Name(), Connection: c.Traits().Name}
			if !c.Identity().Claimed {
				w.User = c.User()
			}
			if c.IsLeaf() {
				w.Via = api.ViaLeafNode
			}
			found[o.Conn] = api.ParseWriter(w.Encode()) // Encoding truncates long names.
		}
	}
	return found
}

// NameOwners sets Owner and Resumed of each session in page whose client is connected, and then calls done, perhaps on another
// goroutine. page describes leases.
func (k *Keeper) NameOwners(leases []stream.Lease, page []api.LeaseInfo, done func()) {
	owners := ownersOf(leases)
	var peers []uint64
	if k.opts.Remote != nil && len(owners) > 0 {
		peers = k.opts.Peers()
	}
	var mu sync.Mutex
	byConn, awaited := make(map[uint64]*api.Writer), len(peers)+1
	report := func(found map[uint64]*api.Writer) {
		mu.Lock()
		maps.Copy(byConn, found)
		awaited--
		last := awaited == 0
		mu.Unlock()
		if !last {
			return
		}
		byID := make(map[string]*api.Writer)
		for _, l := range leases {
			byID[l.ID] = byConn[l.Conn]
		}
		for i := range page {
			_, first, _ := api.ParseSessionID(page[i].ID)
			page[i].Owner = byID[page[i].ID]
			page[i].Resumed = page[i].Owner != nil && leases[i].Conn != first
		}
		done()
	}
	request, _ := json.Marshal(owners) // Numbers always encode.
	for _, id := range peers {
		k.opts.Remote.Ask(id, k.stream.Account(), api.Prefix+OwnersRoute, request, presenceTimeout, func(o forward.Outcome) {
			var found map[uint64]*api.Writer
			if o.Refused || json.Unmarshal(o.Body, &found) != nil {
				found = nil // The server is unreachable or older, so its clients stay unnamed.
			}
			report(found)
		})
	}
	report(localOwners(k.opts.Broker, owners))
}
