package delivery

import (
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/progress"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const (
	handOverEvery = 500 * time.Millisecond
	busyFor       = 2500 * time.Millisecond // after a delivery; less than the lag from which a replica is behind
)

// handOver starts the failover of the local watchers that a running server cannot serve well: it or their replica is not
// keeping up, or a broken link separates it from their clients. If no leader is reachable, it ends the consumers of
// mirrors and sources instead.
func (f *failover) handOver() {
	defer panics.Contain(f.svc.opts.Logger, "handing over watchers")
	p := f.cluster.Progress()
	sidelined := p.Sidelined && !p.Recovering
	if !sidelined && !p.Lags && !p.Partitioned && !p.Isolated {
		return
	}
	f.mu.Lock()
	watchers := f.listAnnounced()
	f.mu.Unlock()
	for _, c := range watchers {
		g, w := c.set.group, stateOf(c)
		if w != nil && !g.Progress().HasLeader() {
			c.endStaleCopy(&w[0].Config)
			continue
		}
		if w == nil || g.IsLeader() {
			continue
		}
		onlyLags := !sidelined || p.Fault == progress.Lagging
		if onlyLags && f.receivesBacklog(c, &w[0]) {
			continue
		}
		if sidelined || p.Lags && !(watched{g}).Current() || p.Partitioned && !c.set.interest(w[0].clientAddress(), "") {
			c.set.remove(c, consumer.EndLeader)
		}
	}
}

// endStaleCopy deletes the idle consumer of a mirror or source on a replica that has no leader, because its heartbeats
// would claim that the copy is current. The copy then fails to create a new consumer, and reports that error.
// Withholding heartbeats is not enough: a copy waits for minutes as long as its consumer exists.
func (c *Consumer) endStaleCopy(cfg *api.ConsumerConfig) {
	if consumer.IsWatcher(cfg) || (watched{c.set.group}).Current() {
		return
	}
	idle := false
	c.locked(func() { idle = c.machine.Pending() == 0 })
	if idle {
		c.set.remove(c, consumer.EndDeleted)
	}
}

// receivesBacklog reports whether a local client is receiving the changes that a lagging replica applies. The leader would
// send them again for each such watcher, over the link that the replica needs to catch up.
func (f *failover) receivesBacklog(c *Consumer, w *watcherState) bool {
	subj, _ := broker.SplitAddress(w.clientAddress())
	local := c.set.interest(w.clientAddress(), "") && !c.set.account.Far(subj)
	return local && time.Duration(f.svc.clock.now()-w.Delivered.Active) < busyFor
}
