package jetstream

import (
	"context"
	"maps"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/quota"
)

// How often the streams of an account with limits are counted: if it has written through this server, and in any case.
const (
	countEvery    = 250 * time.Millisecond
	countAllEvery = 64 // rounds
)

// quotas counts what the streams of each account hold in the whole cluster, for the account's budget on this server.
type quotas struct {
	svc    *Service
	ctx    context.Context
	cancel context.CancelFunc
	group  sync.WaitGroup

	mu  sync.Mutex
	all map[string]*quota.Budget
}

func newQuotas(s *Service) *quotas {
	q := &quotas{svc: s, all: make(map[string]*quota.Budget)}
	q.ctx, q.cancel = context.WithCancel(context.Background())
	return q
}

// of gives the quota of an account.
func (q *quotas) of(account string) *quota.Budget {
	q.mu.Lock()
	defer q.mu.Unlock()
	one := q.all[account]
	if one == nil {
		one = quota.NewBudget()
		q.all[account] = one
	}
	return one
}

func (q *quotas) start() {
	if q.svc.opts.Quota != nil {
		q.group.Go(q.run)
	}
}

func (q *quotas) close() {
	q.cancel()
	q.group.Wait()
}

func (q *quotas) run() {
	ticker := time.NewTicker(countEvery)
	defer ticker.Stop()
	for round := 0; ; round++ {
		q.svc.announce.checkDisk()
		q.mu.Lock()
		all := maps.Clone(q.all)
		q.mu.Unlock()
		for name, one := range all { // order: each is independent
			if one.Drawn() || round%countAllEvery == 0 {
				q.count(name, one)
			}
		}
		select {
		case <-q.ctx.Done():
			return
		case <-ticker.C:
		}
	}
}

// count brings the budget of an account up to date.
func (q *quotas) count(name string, budget *quota.Budget) {
	var limits quota.Bytes
	limits.Memory, limits.File = q.svc.opts.Quota(name)
	budget.Recount(limits, func(report func(quota.Bytes)) {
		m, a := q.svc.cluster.Meta(), q.svc.accountOf(name)
		if m == nil || a == nil {
			return
		}
		a.gatherFrom(q.svc.cluster.PeerIDs(), apiPrefix+"INFO", nil, func(parts []forward.Outcome) {
			t := a.usage(m, api.AccountLimits{})
			addUsage(&t, parts)
			report(quota.Bytes{Memory: int64(t.Memory), File: int64(t.Storage)})
		})
	})
}
