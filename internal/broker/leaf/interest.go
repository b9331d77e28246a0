package leaf

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/wire"
)

type interestKey struct{ subject, queue string }

// remoteSubs holds the subscriptions that represent the remote's interest. Only the reader goroutine changes it, so
// that goroutine may read it without the lock.
type remoteSubs struct {
	mu   sync.Mutex
	subs map[interestKey]*broker.Sub
}

func (r *remoteSubs) add(key interestKey, s *broker.Sub) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if r.subs == nil {
		r.subs = make(map[interestKey]*broker.Sub)
	}
	r.subs[key] = s
}

func (r *remoteSubs) remove(key interestKey) {
	s := r.subs[key]
	if s == nil {
		return
	}
	r.mu.Lock()
	delete(r.subs, key)
	r.mu.Unlock()
	s.Close()
}

func (r *remoteSubs) removeAll() {
	for key := range r.subs { // order: all are removed
		r.remove(key)
	}
}

func (r *remoteSubs) len() int {
	r.mu.Lock()
	defer r.mu.Unlock()
	return len(r.subs)
}

func (r *remoteSubs) subjects() (all []string) {
	r.mu.Lock()
	defer r.mu.Unlock()
	for key := range r.subs { // order: sorted below
		all = append(all, key.subject)
	}
	slices.Sort(all)
	return all
}

// subscribe registers interest of the remote.
func (c *conn) subscribe(subj, queue string) error {
	key := interestKey{subj, queue}
	switch limit := c.identity.Load().Limits.Subscriptions; {
	case subj == c.loopSubject:
		return c.loopDetected()
	case c.remoteSubs.subs[key] != nil: // Only the weight of a queue group has changed.
	case !c.perms.maySubscribe(subj, queue):
		c.log().Debug("Leafnode subscription denied", "subject", subj, "queue", queue)
	case limit != 0 && c.remoteSubs.len() >= limit:
		if !c.subsRefused {
			c.subsRefused = true
			c.log().Warn("Leafnode reached its subscription limit", "limit", max(limit, 0))
			c.client.SendErr(&c.out, broker.ErrTooManySubs.Error())
		}
	default:
		if strings.HasPrefix(queue, broker.ClusterQueuePrefix) {
			// This connection carries the writes into the remote cluster, so ping it more often to detect a failure
			// sooner. Until the failure is detected, writes would keep going to the dead connection.
			c.pinger.speedUp()
		}
		c.remoteSubs.add(key, c.client.Account().SubscribeLeaf(subj, queue, c, c.beyond))
	}
	return nil
}

// loopDetected closes a connection on which this server received its own loop detection subscription, which means that
// the leaf connections form a cycle.
func (c *conn) loopDetected() error {
	if !c.inbound() {
		c.dialer.backOff(retryAfterLoop)
	}
	c.log().Error(errLoop + ": the remote is already reachable through another leafnode connection; remove one of the two")
	c.fail(fmt.Sprintf("%s for leafnode account=%q. Delaying attempt to reconnect for %v",
		errLoop, c.client.Account().Name(), retryAfterLoop), errLoop)
	return errors.New(errLoop)
}

// announcedInterest counts the local subscriptions for each subject and queue group that is announced to the remote.
type announcedInterest struct {
	mu      sync.Mutex // held while sending, which keeps announcements in order
	counts  map[interestKey]int
	isEntry bool // the interest in the cluster's queue group is announced
	live    bool // the initial interest has been sent, so each change is flushed
}

// startAnnouncing sends the current local interest to the remote, and every change from now on.
func (c *conn) startAnnouncing() {
	c.countInterest(interestKey{subject: c.loopSubject}, 1)
	c.stopAnnounce = c.client.Account().Observe(func(i broker.Interest, on bool) {
		queue, ok := c.announcedQueue(&i)
		switch {
		case ok && on:
			c.countInterest(interestKey{i.Subject, queue}, 1)
		case ok:
			c.countInterest(interestKey{i.Subject, queue}, -1)
		}
	})
	c.announced.mu.Lock()
	c.announced.live = true
	c.announced.mu.Unlock()
	c.client.Flush()
}

// announcedQueue reports whether to announce the subscription i to the remote server, and in which queue group.
func (c *conn) announcedQueue(i *broker.Interest) (queue string, ok bool) {
	switch {
	case i.Via == broker.Remote(c), i.Beyond != nil && i.Beyond.Cluster == c.beyond.Cluster:
		return "", false // The interest came from the remote's cluster.
	case strings.HasPrefix(i.Subject, loopPrefix):
		return i.Queue, true
	case c.isolated && i.Beyond != nil, !c.perms.mayAnnounce(i.Subject):
		return "", false
	case !c.beyond.Hub:
		return i.Queue, true
	}
	// Each server of a leaf cluster tells the hub only about the subscriptions of its own clients and its own leaf
	// nodes.
	switch i.Whose {
	case broker.OfPeer:
		return "", false
	case broker.OfLeaf:
		return i.Queue, !i.Beyond.Hub
	case broker.OfServer:
		return c.clusterQueue(), true
	}
	return i.Queue, true
}

// clusterQueue returns the queue group in which this cluster announces its JetStream subjects to the hub, or "" if it
// uses none. See broker.ClusterQueuePrefix.
func (c *conn) clusterQueue() string {
	if c.entry == nil {
		return ""
	}
	return c.entry.queue
}

// countInterest adds delta to the number of local subscriptions for key. It notifies the remote when the first one is
// added and when the last one is removed.
func (c *conn) countInterest(key interestKey, delta int) {
	a := &c.announced
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.counts == nil {
		a.counts = make(map[interestKey]int)
	}
	old := a.counts[key]
	a.counts[key] = old + delta
	switch {
	case old+delta == 0:
		delete(a.counts, key)
	case old != 0:
		return
	}
	if c.entry != nil && key.queue == c.entry.queue && !a.isEntry {
		return
	}
	c.client.Send(nil, string(wire.AppendLeafInterest(nil, key.subject, key.queue, delta > 0)))
	if a.live {
		c.client.Flush()
	}
}

// setEntry announces the cluster's JetStream subjects to the hub when this connection is elected to carry the hub's
// writes (see entry.go). It withdraws them when the connection loses that role.
func (c *conn) setEntry(on bool) {
	a := &c.announced
	a.mu.Lock()
	defer a.mu.Unlock()
	a.isEntry = on
	for key := range a.counts { // order: a set
		if key.queue == c.entry.queue {
			c.client.Send(nil, string(wire.AppendLeafInterest(nil, key.subject, key.queue, on)))
		}
	}
	if a.live {
		c.client.Flush()
	}
}
