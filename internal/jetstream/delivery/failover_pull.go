package delivery

import (
	"fmt"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// The open pull request of a pull watcher is lost with its server. A client that was connected to that server
// reconnects and resumes by itself. Any other client would keep waiting, so its reply subject is announced with the
// watcher. The server that takes over ends the lost request as if it had expired, and the client pulls again without
// reporting an error.

// pullClient describes the pull requests of a watcher's client. It is immutable.
type pullClient struct {
	Reply string `json:"reply"`
	// The largest request so far. A client tops its requests up to that size, so it never waits for more.
	Batch    int `json:"batch"`
	MaxBytes int `json:"max_bytes,omitempty"`
}

// puller tracks the client of a pull watcher.
type puller struct {
	failsOver bool // immutable

	client      *pullClient // nil until a remote client pulls; guarded by Consumer.mu
	announcedAt int64       // guarded by Consumer.mu
	undelivered atomic.Bool // it was announced before its first delivery
}

const (
	// reannounceEvery limits the announcements of a watcher whose client keeps its reply subject.
	reannounceEvery = time.Second
	// interestDelay lets the subscription of a recreated consumer reach the client's server before the client pulls.
	interestDelay = 50 * time.Millisecond
)

// trackPull announces a pull watcher whose client is connected to another server or to a leaf node.
func (c *Consumer) trackPull(p *consumer.Pull, fromLeaf bool) {
	if !c.puller.failsOver || p.NoWait {
		return
	}
	if reply, _ := broker.SplitAddress(p.Reply); !fromLeaf && !c.set.account.Far(reply) {
		return
	}
	now := c.set.sched.clock.now()
	client := pullClient{Reply: p.Reply, Batch: max(p.Batch, 1), MaxBytes: p.MaxBytes}
	c.mu.Lock()
	old := c.puller.client
	if old != nil && old.Reply == client.Reply {
		client.Batch, client.MaxBytes = max(client.Batch, old.Batch), max(client.MaxBytes, old.MaxBytes)
	}
	current := old != nil && *old == client && now-c.puller.announcedAt < int64(reannounceEvery)
	c.mu.Unlock()
	if !current && c.set.svc.opts.Understands(meta.FormatChangeLog) {
		c.announcePuller(&client, now)
	}
}

func (c *Consumer) announcePuller(client *pullClient, now int64) {
	c.mu.Lock()
	c.puller.client, c.puller.announcedAt = client, now
	_, delivered := c.machine.Progress()
	c.puller.undelivered.Store(delivered.Consumer == 0)
	c.mu.Unlock()
	c.set.svc.failover.announceNow(c)
}

// trackDelivery announces the first delivery of a pull watcher, because takeOver treats a watcher without deliveries
// differently.
func (c *Consumer) trackDelivery() {
	if c.puller.undelivered.Load() {
		c.puller.undelivered.Store(false)
		c.set.svc.failover.announceNow(c)
	}
}

// resumePulls makes the client of a recreated pull watcher pull again.
func (c *Consumer) resumePulls(client *pullClient) {
	sched := c.set.sched
	c.announcePuller(client, sched.clock.now())
	status := fmt.Appendf(nil, "NATS/1.0 408 Request Timeout\r\nNats-Pending-Messages: %d\r\nNats-Pending-Bytes: %d\r\n\r\n",
		client.Batch, client.MaxBytes)
	sched.wakeAt(&job{fn: func(w *worker) { c.set.account.Publish(&w.out, client.Reply, "", status, nil) }}, sched.clock.in(interestDelay))
}
