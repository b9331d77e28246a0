package jetstream

import (
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// untilGone calls done once a deleted stream has stopped on enough servers that the rest can neither read nor write it.
// That is a majority of its replicas, or all of them during a membership change.
//
// It waits at most forward.LeaderTimeout for an unresponsive server, because that server may never return. If a
// majority of the replicas is unresponsive, they keep serving the stream to their own clients until they learn of the
// deletion.
func (c streamCall) untilGone(was *meta.Stream, done func()) {
	if wait, stopped := cluster.ReadLeaseWait(was), done; wait > 0 {
		done = func() { time.AfterFunc(wait, stopped) }
	}
	members := was.Members()
	need := len(members)/2 + 1
	if was.Plan != nil {
		need = len(members)
	}
	var others []uint64
	for _, r := range members {
		if cl := c.svc.cluster; r.Server == cl.ServerID() || cl.Meta().Departed(r.Server, cl.Reachable) {
			need--
		} else {
			others = append(others, r.Server)
		}
	}
	if need <= 0 || c.svc.remote == nil {
		done()
		return
	}
	var mu sync.Mutex
	left := len(others)
	heard := func(gone bool) {
		mu.Lock()
		before := need > 0 && left > 0
		left--
		if gone {
			need--
		}
		enough := before && (need == 0 || left == 0)
		mu.Unlock()
		if enough {
			done()
		}
	}
	until := time.Now().Add(forward.LeaderTimeout)
	for _, id := range others {
		c.svc.remote.Do(&forward.Request{
			Server: id, Account: was.Account, Subject: goneSubject + was.Config.Name, Body: strconv.AppendUint(nil, was.Group, 10),
			Reads: true, Until: until, Answered: func(o forward.Outcome) { heard(!o.Refused) }, Failed: func() { heard(false) },
		})
	}
}

// goneSubject, followed by a stream's name, asks a server to confirm that the deleted stream has stopped there. Only
// servers may send this request.
const goneSubject = apiPrefix + "STREAM.GONE."

// gone replies to the server that deleted a stream, once the stream has stopped on this server. The request's body
// holds the id of the stream's Raft group.
func (c streamCall) gone() {
	group, err := strconv.ParseUint(string(c.body), 10, 64)
	if err != nil {
		c.refuse(api.ErrBadRequest)
		return
	}
	was := &meta.Stream{Account: c.account.broker.Name(), Group: group, Config: api.StreamConfig{Name: c.name()}}
	c.svc.cluster.AwaitGone(was, c.changed)
}
