package delivery

import (
	"time"

	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/sys/panics"
)

const handOverEvery = 500 * time.Millisecond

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
		if sidelined || p.Lags && !(watched{g}).Current() || p.Partitioned && !c.set.interest(w[0].clientAddress(), "") {
			c.set.remove(c, consumer.EndLeader)
		}
	}
}
