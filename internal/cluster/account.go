package cluster

import (
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Bounds on the commands of one account that this server has accepted and not yet applied (ADR 29).
const (
	streamIntakeMax = 256 << 20 // more than one stream can hold, so it limits only a flood of several streams
	metaIntakeMax   = 16 << 20  // a quarter of the meta group's queue
)

// account is the cluster's part of a tenant.Account, and is released with it.
type account struct {
	streams, meta replica.Budget // for commands that are accepted but not yet applied
	metaQueue     metaQueue
	shards        host.AccountShards
}

// accounts finds the cluster's part of each tenant.
type accounts struct {
	tenants *tenant.Registry
	slot    tenant.Slot[*account]
}

func newAccounts(tenants *tenant.Registry, shards *host.Shards, proposeMeta func([]byte, Waiter)) *accounts {
	server := &replica.Budget{Limit: tenants.Budget.Writes}
	return &accounts{tenants, tenant.Slot[*account]{
		New: func(t *tenant.Account) *account {
			return &account{
				streams: replica.Budget{Limit: streamIntakeMax, Server: server}, meta: replica.Budget{Limit: metaIntakeMax},
				metaQueue: metaQueue{propose: proposeMeta, shared: func() bool { return shards.ServesOthers(t.Name) }},
				shards:    host.AccountShards{Name: t.Name},
			}
		},
		Release: func(a *account) { shards.Release(&a.shards) },
	}}
}

// acquire returns an account, which is not released until the caller calls unpin.
func (all *accounts) acquire(name string) (_ *account, unpin func()) {
	t, unpin := all.tenants.Acquire(name)
	return all.slot.Of(t), unpin
}

// proposeMetaFor offers the meta group a command that an account has requested.
func (all *accounts) proposeMetaFor(name string, command []byte, w Waiter) {
	a, unpin := all.acquire(name)
	size := len(command)
	if !a.meta.Fits(int(a.meta.Used()), size) {
		unpin()
		w.Done(nil, ErrOverloaded)
		return
	}
	a.meta.Add(size)
	a.metaQueue.add(command, WaiterFunc(func(result any, err error) {
		a.meta.Add(-size)
		unpin()
		w.Done(result, err)
	}))
}
