package delivery

import (
	"time"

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
// keeping up, or a broken link separates it from their clients.
func (f *failover) handOver() {
	defer panics.Contain(f.svc.opts.Logger, "handing over watchers")
	p := f.cluster.Progress()
	sidelined := p.Sidelined && !p.Recovering
	if !sidelined && !p.Lags && !p.Partitioned {
		return
	}
	f.mu.Lock()
	watchers := f.listAnnounced()
	f.mu.Unlock()
	for _, c := range watchers {
		g, w := c.set.group, stateOf(c)
		if w == nil || g.IsLeader() || !g.Progress().HasLeader() {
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

// receivesBacklog reports whether a local client is receiving the changes that a lagging replica applies. The leader would
// send them again for each such watcher, over the link that the replica needs to catch up.
func (f *failover) receivesBacklog(c *Consumer, w *watcherState) bool {
	subj, _ := broker.SplitAddress(w.clientAddress())
	local := c.set.interest(w.clientAddress(), "") && !c.set.account.Far(subj)
	return local && time.Duration(f.svc.clock.now()-w.Delivered.Active) < busyFor
}
