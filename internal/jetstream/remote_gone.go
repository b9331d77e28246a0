package jetstream

import (
	"strconv"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// untilGone calls done when a stream that was deleted is gone from enough servers that no other can
// read from it or write to it: a majority, or all if they were being changed. Servers that do not
// answer are not waited for longer than forward.LeaderTimeout, for they may never come back. If they are a majority of the stream's, they
// serve it to their own clients until they hear of the delete.
func (c streamCall) untilGone(was *meta.Stream, done func()) {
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
		c.awaitGone(was, id, until, heard)
	}
}

// awaitGone asks a server whether a stream is gone there, again if the connection to it breaks, and as soon as there is one.
func (c streamCall) awaitGone(was *meta.Stream, id uint64, until time.Time, heard func(gone bool)) {
	c.retry(until, func() { heard(false) }, func() bool {
		if !c.svc.cluster.Reachable(id) {
			return false
		}
		group := strconv.AppendUint(nil, was.Group, 10)
		c.svc.remote.Ask(id, was.Account, goneSubject+was.Config.Name, group, max(time.Until(until), forward.RetryGap), func(o forward.Outcome) {
			if (o.Verdict == forward.Unsent || o.Verdict == forward.Lost) && time.Now().Before(until) {
				time.AfterFunc(forward.RetryGap, func() { c.awaitGone(was, id, until, heard) })
				return
			}
			heard(o.Verdict == forward.Answered && !o.Refused)
		})
		return true
	})
}

// goneSubject, with the name of a stream behind it, is for servers alone.
const goneSubject = apiPrefix + "STREAM.GONE."

// gone tells the server that deleted a stream, whose group is in the body, when it is gone here.
func (c streamCall) gone() {
	group, err := strconv.ParseUint(string(c.body), 10, 64)
	if err != nil {
		c.refuse(api.ErrBadRequest)
		return
	}
	was := &meta.Stream{Account: c.account.broker.Name(), Group: group, Config: api.StreamConfig{Name: c.name()}}
	c.svc.cluster.AwaitGone(was, c.changed)
}
