package jetstream

import (
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
)

// A stream's info counts the consumers of all replicas, and every client requests one when it opens a bucket. Asking the
// replicas each time would take a third of that request. So a replica that has reported its count also notifies the
// asker of the next change, and the leader reuses the count until then. Limits never rely on a reused count.

const (
	recountRoute = "STREAM.RECOUNT."

	// countLasts bounds the effect of a notification that is lost with its server or connection.
	countLasts = time.Second
)

// countOnly asks for a page past the end of a list. The answer has only the total.
var countOnly = []byte(`{"offset":2147483647}`)

// countResponse is a replica's answer to countOnly.
type countResponse struct {
	api.Header
	Total    int  `json:"total"`
	Notifies bool `json:"notifies,omitempty"` // it will send recountRoute; 0.13 does not
}

// remoteCount is the number of a stream's consumers on its other replicas.
type remoteCount struct {
	mu      sync.Mutex
	changes uint64    // the notifications so far
	asked   time.Time // zero if count is unknown
	servers []uint64  // the replicas at that time
	count   int
}

// reportCount answers countOnly from another server. It returns false if the stream is not served here.
func (c consumerCall) reportCount(cs *cluster.Stream) bool {
	set := c.svc.delivery.Of(cs)
	if set == nil {
		return false
	}
	remote, asker, until := c.svc.remote, c.via.Server, time.Now().Add(countLasts)
	set.NotifyOfLen(asker, func() { // First, so that no change falls between the count and this.
		if time.Now().Before(until) {
			remote.Notify(asker, cs.Route(), cs.Account(), apiPrefix+recountRoute+cs.Name())
		}
	})
	n := set.Len()
	if set.Ended() {
		c.refuse(api.ErrUnavailable)
	} else {
		c.respond(&countResponse{c.header(), n, true})
	}
	return true
}

// recount serves the notification of a replica whose count has changed.
func (c streamCall) recount() {
	if h := c.svc.of(c.svc.cluster.Stream(c.account.broker.Name(), c.name())); h != nil {
		known := &h.remoteCount
		known.mu.Lock()
		known.changes, known.asked = known.changes+1, time.Time{}
		known.mu.Unlock()
	}
	c.success()
}

// countForInfo passes to done the number of a stream's consumers on the other servers that answer.
func (c *call) countForInfo(cs *cluster.Stream, done func(count int)) {
	known := new(remoteCount)
	if h := c.svc.of(cs); h != nil {
		known = &h.remoteCount
	}
	servers, asked := cs.Servers(), time.Now()
	known.mu.Lock()
	count, changes := known.count, known.changes
	current := asked.Sub(known.asked) < countLasts && slices.Equal(servers, known.servers)
	known.mu.Unlock()
	if current {
		done(count)
		return
	}
	c.gatherCounts(cs, nil, func(count int, silent []uint64, notified bool) {
		known.mu.Lock()
		if notified && len(silent) == 0 && known.changes == changes { // A notification can overtake its answer.
			known.asked, known.servers, known.count = asked, servers, count
		}
		known.mu.Unlock()
		done(count)
	})
}

// countElsewhere passes to done the number of a stream's consumers on other servers, and the servers that did not answer.
// The servers in skip are not asked, and count as silent.
func (c *call) countElsewhere(cs *cluster.Stream, skip []uint64, done func(count int, silent []uint64)) {
	c.gatherCounts(cs, skip, func(count int, silent []uint64, _ bool) { done(count, silent) })
}

// gatherCounts is countElsewhere that also says whether all servers that answered will notify this one of a change.
func (c *call) gatherCounts(cs *cluster.Stream, skip []uint64, done func(count int, silent []uint64, notified bool)) {
	c.gather(cs, skip, apiPrefix+"CONSUMER.NAMES."+cs.Name(), countOnly, func(all []forward.Outcome) {
		count, notified, answered := 0, true, []uint64{c.svc.cluster.ServerID()}
		for _, o := range all {
			var r countResponse
			if api.DecodeLenient(o.Body, &r) == nil {
				count, notified, answered = count+r.Total, notified && r.Notifies, append(answered, o.From)
			}
		}
		done(count, slices.DeleteFunc(cs.Servers(), func(id uint64) bool { return slices.Contains(answered, id) }), notified)
	})
}
