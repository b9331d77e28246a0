package jetstream

import (
	"context"
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/tenant"
)

// An account with limits is counted every countEvery while it writes through this server, and sooner after a refusal.
const (
	countEvery    = 250 * time.Millisecond
	countPause    = 25 * time.Millisecond // between early counts
	countPauseMin = 2 * time.Millisecond  // while writes wait for a count
	limitsEvery   = 4                     // rounds between looks at the limits, which a reload or a new JWT changes
	countAllEvery = 16                    // rounds between counts of idle accounts
)

const (
	// startRoundsMax bounds how long writes wait for the streams of a clustered server to open. A stream without a
	// quorum delays Service.Ready, but must not block the other streams for that long.
	startRoundsMax = 20

	replayWait = 2 * time.Second
)

// serversAssumed sizes the write window of an account in a cluster until its first count.
const serversAssumed = 3

// usageChanged is the body of the INFO request of a server that has written for the account. It makes the others count too.
const usageChanged = "changed"

// quotas counts what the streams of each account hold in the whole cluster, for the account's quota on this server.
type quotas struct {
	svc    *Service
	ctx    context.Context
	cancel context.CancelFunc
	group  sync.WaitGroup
	early  chan struct{}
	claims replicaClaims
	slot   tenant.Slot[*accountQuota]

	started atomic.Bool // the streams stored on this server are open; see ready
}

// accountQuota is the quota of one account, with the results of its usage counts.
type accountQuota struct {
	*quota.Account

	mu     sync.Mutex
	excess excess
	usage  []quota.Usage // as of the last count

	// unreplicated holds the last reported size of each unreplicated stream, by server and group. It is kept because no
	// other replica can report such a stream while its server is down.
	unreplicated map[uint64]map[uint64]uint64
}

func newQuotas(s *Service) *quotas {
	q := &quotas{svc: s, early: make(chan struct{}, 1)}
	q.ctx, q.cancel = context.WithCancel(context.Background())
	q.claims.slot.New = func(*tenant.Account) *accountClaims { return &accountClaims{all: make(map[claimKey]*claim)} }
	q.slot.New = func(*tenant.Account) *accountQuota {
		one := quota.NewAccount(q.wake)
		if s.opts.Clustered {
			one.SetServers(serversAssumed)
		}
		if s.opts.Quota != nil {
			one.AwaitCounts()
			if !q.started.Load() {
				one.Starting(q.serverLimited())
			}
		}
		return &accountQuota{Account: one}
	}
	return q
}

// of returns the quota of an account, with its current limits.
func (q *quotas) of(account string) *quota.Account {
	one := q.state(account).Account
	one.SetLimits(q.limits(account))
	return one
}

func (q *quotas) state(account string) *accountQuota { return q.slot.Of(q.svc.tenants.Get(account)) }

func (q *quotas) limits(account string) quota.Tiers {
	own := q.ownLimits(account) // Read first, so that an account that is being disabled never appears unlimited.
	if adopted := q.svc.enablement.adopted(account); adopted != nil {
		return adopted
	}
	return own
}

// ownLimits returns an account's quota according to this server's configuration or resolver.
func (q *quotas) ownLimits(account string) quota.Tiers {
	opts := &q.svc.opts
	if tiers := q.svc.tiers(account); tiers != nil {
		all := make(quota.Tiers)
		for replicas, l := range tiers { // order: a copy
			all[replicas] = quota.Bytes{Memory: l.MaxMemory, File: l.MaxStorage}
		}
		return all
	}
	l := quota.Bytes{Memory: -1, File: -1}
	if opts.Quota != nil {
		l.Memory, l.File = opts.Quota(account)
	}
	return quota.Tiers{quota.AnyReplicas: l}
}

func (q *quotas) wake() { loop.Wake(q.early) }

func (q *quotas) start() {
	if q.svc.opts.Quota != nil {
		q.group.Go(q.run)
	}
}

func (q *quotas) serverLimited() bool {
	memory, file := q.svc.opts.Allowance()
	return memory >= 0 || file >= 0
}

// ready is called when the server has opened its streams. It counts their usage, and so admits the writes that have
// waited for that.
func (q *quotas) ready() {
	q.awaitReplay()
	q.endStart()
	q.countAll(true, true)
}

// awaitReplay waits briefly until the local replicas that a limit applies to have applied their logs. After a crash,
// their engines lack the newest messages until then.
func (q *quotas) awaitReplay() {
	all, accounts := q.serverLimited(), q.accounts()
	streams := slices.DeleteFunc(q.svc.cluster.Streams(), func(cs *cluster.Stream) bool {
		one := accounts[cs.Account()]
		return !all && (one == nil || !one.Limited())
	})
	replayed := make(chan struct{}, len(streams))
	for _, cs := range streams {
		cs.ReadKey("", func(error) { replayed <- struct{}{} })
	}
	late := time.NewTimer(replayWait)
	defer late.Stop()
	for range streams {
		select {
		case <-replayed:
		case <-late.C:
			return
		case <-q.svc.cluster.Done():
			return
		}
	}
}

// endStart counts the server's usage, and makes the next count of each account valid.
func (q *quotas) endStart() {
	q.svc.cluster.CountStorage()
	q.started.Store(true)
	for _, one := range q.accounts() { // order: each is independent
		one.Started()
	}
}

func (q *quotas) close() {
	q.cancel()
	q.group.Wait()
	for _, one := range q.accounts() { // order: each is independent
		one.Close()
	}
}

func (q *quotas) run() {
	ticker := time.NewTicker(countEvery)
	defer ticker.Stop()
	for round := 1; ; {
		select {
		case <-q.ctx.Done():
			return
		case <-ticker.C:
			q.svc.announce.checkDisk()
			if round == startRoundsMax && q.svc.opts.Clustered {
				q.endStart()
			}
			if round%countAllEvery == 1 {
				q.lookUpAccounts()
			}
			for _, one := range q.accounts() { // order: each is independent
				one.Tick()
			}
			q.countAll(round%limitsEvery == 0, round%countAllEvery == 0)
			q.svc.delivery.WakeThrottled()
			if heap := quota.ReadHeap(); heap.Crowded() {
				q.svc.delivery.ExpireOvertakenViews(heap.Exceeded())
			}
			round++
		case <-q.early:
			q.countAll(false, false)
			q.pause()
		}
	}
}

// pause separates early counts. It ends sooner if writes are waiting for one.
func (q *quotas) pause() {
	for range countPause / countPauseMin {
		if !loop.Sleep(q.ctx, countPauseMin) {
			return
		}
		if q.anyHolding() {
			return
		}
	}
}

func (q *quotas) anyHolding() bool {
	for _, one := range q.accounts() { // order: any
		if one.Holding() {
			return true
		}
	}
	return false
}

// lookUpAccounts has a resolver fetch the accounts that have streams here but no client. Options.Quota does not wait for that.
func (q *quotas) lookUpAccounts() {
	for name := range q.accounts() { // order: each is independent
		q.svc.opts.Account(name)
	}
}

func (q *quotas) accounts() map[string]*accountQuota { return q.slot.All(q.svc.tenants) }

// countAll counts the accounts with limits whose usage may have changed, and with idle set the others too.
func (q *quotas) countAll(refreshLimits, idle bool) {
	for name, one := range q.accounts() { // order: each is independent
		if refreshLimits {
			one.SetLimits(q.limits(name))
		}
		if one.Limited() && (idle || one.Stale()) {
			q.count(name, one.Account)
		}
		if one.Holding() {
			one.Release()
		}
	}
}

// count brings the usage of an account up to date.
func (q *quotas) count(name string, one *quota.Account) {
	m, a := q.svc.cluster.Meta(), q.svc.accountOf(name)
	if m == nil || a == nil {
		return
	}
	peers := q.svc.cluster.PeerIDs()
	one.SetServers(1 + len(peers))
	report := one.BeginCount()
	var aux, deliveries auxiliaryUsage
	total := a.usage(m, func(ms *meta.Stream, cs *cluster.Stream) uint64 {
		if cs == nil {
			return 0
		}
		// A stream without a leader is reported by nobody, so the local replica stands in for it.
		countedHere := cs.IsLeader() || cs.Leader() == 0 || !q.svc.cluster.Reachable(cs.Leader())
		deliveries.add(ms.Config.Storage, a.deliveryBytes(cs, countedHere))
		bytes, auxBytes := cs.CountBytes()
		if countedHere {
			aux.add(ms.Config.Storage, auxBytes)
			return bytes
		}
		return 0
	})
	var body []byte
	if one.TakeWrote() {
		body = []byte(usageChanged)
	}
	a.gatherFrom(peers, apiPrefix+"INFO", body, func(parts []forward.Outcome) {
		sum := usagePart{AccountInfoResponse: total, Auxiliary: aux, Deliveries: deliveries}
		if absent := q.state(name).absent(sum.add(parts)); len(absent) > 0 {
			addPart(total, a.usage(m, func(ms *meta.Stream, _ *cluster.Stream) uint64 {
				if len(ms.Replicas) != 1 {
					return 0
				}
				return absent[ms.Replicas[0].Server][ms.Group]
			}))
		}
		held := quota.Tiers{quota.AnyReplicas: {Memory: int64(total.Memory), File: int64(total.Storage)}}
		for replicas := 1; replicas <= api.ReplicasMax; replicas++ {
			t := total.Tiers[api.TierName(replicas)]
			held[replicas] = quota.Bytes{Memory: int64(t.Memory) / int64(replicas), File: int64(t.Storage) / int64(replicas)}
		}
		held[quota.AuxiliaryTier], held[quota.DeliveriesTier] = quota.Bytes(sum.Auxiliary), quota.Bytes(sum.Deliveries)
		report(held)
		q.noteUsage(name, one, held)
	})
}

// absent records the unreplicated streams that servers have reported for an account. It returns the last reports of the
// servers that did not reply this time.
func (q *accountQuota) absent(reported map[uint64]map[uint64]uint64) map[uint64]map[uint64]uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	absent := maps.Clone(q.unreplicated)
	maps.DeleteFunc(absent, func(server uint64, sizes map[uint64]uint64) bool {
		_, replied := reported[server]
		return replied || len(sizes) == 0
	})
	maps.Copy(reported, absent)
	q.unreplicated = reported
	return absent
}

// lastUnreplicated returns the sizes, by group, that the other servers last reported for the account's
// unreplicated streams.
func (q *accountQuota) lastUnreplicated() map[uint64]uint64 {
	q.mu.Lock()
	defer q.mu.Unlock()
	all := make(map[uint64]uint64)
	for _, sizes := range q.unreplicated { // order: a maximum
		for group, bytes := range sizes { // order: a maximum
			all[group] = max(all[group], bytes)
		}
	}
	return all
}

// useTier makes the limits of the call those for a stream with so many replicas. It reports whether there are any.
func (c *call) useTier(replicas int) bool {
	tiers := c.svc.tiers(c.account.broker.Name())
	if tiers == nil {
		return true
	}
	l, ok := tiers[max(1, replicas)]
	c.limits = l
	return ok
}

// streamLimits returns the limits that the meta group checks a configuration against. It follows useTier.
func (c *call) streamLimits(cfg *api.StreamConfig) meta.Limits {
	name, l := c.account.broker.Name(), &c.limits
	own := c.svc.quotas.limits(name)
	bytes, untiered := own[quota.AnyReplicas]
	if !untiered {
		bytes = own[max(1, cfg.Replicas)]
	}
	r := &meta.Reservations{Tiered: !untiered, Streams: l.MaxStreams, Account: bytes.File, Server: -1, HAAssets: c.svc.opts.Limits.MaxHAAssets}
	serverMemory, serverFile := c.svc.opts.Allowance()
	if r.Server = serverFile; cfg.Storage == api.MemoryStorage {
		r.Account, r.Server = bytes.Memory, serverMemory
	}
	limits := meta.Limits{StreamStore: l.StoreMaxStreamBytes, StreamMemory: l.MemoryMaxStreamBytes, BytesNeeded: l.MaxBytesRequired, Reserve: r}
	if untiered {
		limits.Streams, limits.StoreBytes, limits.MemoryBytes = l.MaxStreams, l.MaxStorage, l.MaxMemory
	}
	return limits
}
