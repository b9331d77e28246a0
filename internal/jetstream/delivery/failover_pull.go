package delivery

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// When a pull watcher's server is lost, the client's open pull request is lost too. The request's reply subject is
// therefore announced with the watcher. The server that takes over uses it to end the request as if it had expired, and
// the client pulls again.
//
// The client must not see an error during this failover, because programs such as kine then exit or restart their watch
// at an old revision. A client that reconnects may pull before its consumer is recreated, which would fail with "no
// responders". So every server that knows the watcher subscribes to its pull requests (see standby).

// pullClient describes the pull requests of a watcher's client. It is immutable.
type pullClient struct {
	Reply string `json:"reply"`
	// Batch and MaxBytes are the size of the client's largest pull request so far. The client never has more than that
	// outstanding, because it only pulls to replace what it has received.
	Batch    int `json:"batch"`
	MaxBytes int `json:"max_bytes,omitempty"`
}

// after returns a copy of c that is updated with the client's latest pull request, p. c may be nil.
func (c *pullClient) after(p *consumer.Pull) pullClient {
	next := pullClient{Reply: p.Reply, Batch: max(p.Batch, 1), MaxBytes: p.MaxBytes}
	if c != nil && c.Reply == p.Reply {
		next.Batch, next.MaxBytes = max(next.Batch, c.Batch), max(next.MaxBytes, c.MaxBytes)
	}
	return next
}

// puller tracks the client of a pull watcher.
type puller struct {
	failsOver   bool        // immutable
	undelivered atomic.Bool // it was announced before its first delivery

	// The last announcement; guarded by Consumer.mu.
	client      *pullClient // nil before the first one
	announcedAt int64
	deliveries  uint64
}

const (
	// reannounceEvery is the minimum interval between two announcements of a pull watcher's progress to peers.
	reannounceEvery = time.Second
	// interestDelay is how long a recreated consumer waits before it prompts its client to pull again. Its subscription
	// to pull requests must first reach the client's server.
	interestDelay = 50 * time.Millisecond
)

// trackPull announces a pull watcher to the peers for failover: at its first pull request, and again when its reply
// subject or position has changed.
func (c *Consumer) trackPull(p *consumer.Pull, fromLeaf bool) {
	if !c.puller.failsOver || p.NoWait {
		return
	}
	now := c.set.sched.clock.now()
	c.mu.Lock()
	old, due := c.puller.client, now-c.puller.announcedAt >= int64(reannounceEvery)
	_, delivered := c.machine.Progress()
	progressed := delivered.Consumer != c.puller.deliveries
	c.mu.Unlock()
	client := old.after(p)
	changed := old == nil || *old != client
	if old != nil && changed && !due {
		// The pull request differs from the announced one. If the client is connected to this server, that is not
		// urgent: should this server fail, the client reconnects and sends a new pull request anyway.
		reply, _ := broker.SplitAddress(p.Reply)
		changed = fromLeaf || c.set.account.Far(reply)
	}
	if changed || due && progressed {
		c.announcePuller(&client, now)
	}
}

func (c *Consumer) announcePuller(client *pullClient, now int64) {
	c.mu.Lock()
	_, delivered := c.machine.Progress()
	c.puller.client, c.puller.announcedAt, c.puller.deliveries = client, now, delivered.Consumer
	c.puller.undelivered.Store(delivered.Consumer == 0)
	c.mu.Unlock()
	c.set.svc.failover.announceNow(c)
}

// endStatus returns the status to send to the open pull requests of a consumer that is ending. It returns "" if the
// client should keep waiting, because another server will take over.
func (c *Consumer) endStatus(status string) string {
	if !c.puller.failsOver || status != consumer.EndShutdown && status != consumer.EndLeader {
		return status
	}
	c.mu.Lock()
	announced := c.puller.client != nil
	c.mu.Unlock()
	if announced && len(c.set.group.Servers()) > 1 {
		return ""
	}
	return status
}

// trackDelivery sends a pull watcher's state to the other replicas again after its first delivery. They need to know of
// that delivery, because a failover must then force the client to create a new consumer; see takeOver.
func (c *Consumer) trackDelivery() {
	if c.puller.undelivered.Load() {
		c.puller.undelivered.Store(false)
		c.set.svc.failover.announceNow(c)
	}
}

// resumePulls ends the pull request that was open before a failover with a timeout status, so that the client pulls
// again from the recreated consumer.
func (c *Consumer) resumePulls(client *pullClient) {
	sched := c.set.sched
	c.announcePuller(client, sched.clock.now())
	status := fmt.Appendf(nil, "NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: %d\r\nNats-Pending-Bytes: %d\r\n\r\n",
		client.Batch, client.MaxBytes)
	sched.wakeAt(&job{fn: func(w *worker) { c.set.account.Publish(&w.out, client.Reply, "", status, nil) }}, sched.clock.in(interestDelay))
}

// standby subscribes to the pull requests of a watcher that runs, or ran, on another server. The subscription keeps
// this server's clients from getting "no responders" during a failover. It records the requests but does not serve
// them.
type standby struct {
	sub    *broker.Sub
	client atomic.Pointer[pullClient] // newer than the announced one if a request has arrived since
}

// ensureStandby creates the standby subscription of another server's pull watcher, once this server serves the stream.
// f.mu is held.
func (f *failover) ensureStandby(k watcherKey, w *remoteWatcher) {
	if w.Pull == nil || w.standby != nil {
		return
	}
	cs := f.cluster.Stream(k.account, k.stream)
	if cs == nil {
		return
	}
	set := f.svc.Of(cs)
	if set == nil {
		return
	}
	s, cfg := new(standby), w.Config
	s.client.Store(w.Pull)
	s.sub = set.account.Subscribe(nextPrefix+k.stream+"."+k.name, "", func(m *broker.Msg) {
		if p, refused := parsePull(m.Data, m.Reply); m.Reply != "" && refused == "" && authz.MayUse(m, func() api.ConsumerConfig { return cfg }) {
			client := s.client.Load().after(&p)
			s.client.Store(&client)
		}
	})
	w.standby = s
}

// nextPrefix starts the subject of a pull request.
const nextPrefix = "$JS.API.CONSUMER.MSG.NEXT."

func (s *standby) close() {
	if s != nil {
		s.sub.Close()
	}
}
