package cluster

import (
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/replica"
)

// Bounds on the commands of one account that this server has accepted and not yet applied (ADR 29).
const (
	streamIntakeMax = 256 << 20 // more than one stream can hold, so it limits only a flood of several streams
	metaIntakeMax   = 16 << 20  // a quarter of the meta group's queue
)

// intake holds one account's memory budgets for commands that are accepted but not yet applied.
type intake struct {
	streams, meta replica.Budget
	metaQueue     atomic.Pointer[metaQueue] // created on first use
}

// intakes holds the budgets of all accounts.
type intakes struct{ byAccount sync.Map }

func (all *intakes) of(account string) *intake {
	in, ok := all.byAccount.Load(account)
	if !ok {
		in, _ = all.byAccount.LoadOrStore(account, &intake{
			streams: replica.Budget{Limit: streamIntakeMax}, meta: replica.Budget{Limit: metaIntakeMax},
		})
	}
	return in.(*intake)
}

// proposeMetaFor is ProposeMeta for a command that an account has requested.
func (reg *registry) proposeMetaFor(account string, command []byte, w Waiter) {
	in := reg.intakes.of(account)
	budget, size := &in.meta, len(command)
	if !budget.Fits(int(budget.Used()), size) {
		w.Done(nil, ErrOverloaded)
		return
	}
	budget.Add(size)
	if in.metaQueue.Load() == nil {
		shared := func() bool { return reg.host.Shards.ServesOthers(account) }
		in.metaQueue.CompareAndSwap(nil, &metaQueue{propose: reg.ProposeMeta, shared: shared})
	}
	in.metaQueue.Load().add(command, WaiterFunc(func(result any, err error) {
		budget.Add(-size)
		w.Done(result, err)
	}))
}
