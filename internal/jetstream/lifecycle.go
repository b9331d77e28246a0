package jetstream

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"

	"golang.org/x/time/rate"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/internal/jetstream/dismiss"
	"github.com/cleatkv/cleat/internal/jetstream/ingest"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/tenant"
)

var _ cluster.Hooks = (*Service)(nil)

// New makes the service. Its workers run until Close.
func New(o Options) *Service {
	if o.Logger == nil {
		o.Logger = slog.New(slog.DiscardHandler)
	}
	if o.Allowance == nil {
		o.Allowance = func() (memory, file int64) { return -1, -1 }
	}
	o.Limits.MaxConsumers = cmp.Or(o.Limits.MaxConsumers, consumersDefault)
	s := &Service{
		opts:     o,
		log:      o.Logger,
		hosted:   make(map[*cluster.Stream]*hosted),
		accounts: make(map[string]*account),
		tenants:  tenant.NewRegistry(o.Logger),
		backups:  newBackups(),

		conflictLogs: rate.NewLimiter(1, 20),
	}
	s.tenants.SetBudget(o.Broker.Budget, o.Broker.Requests)
	s.advisories = &advisory.Publisher{Broker: o.Broker, Log: s.log}
	s.delivery = delivery.New(delivery.Options{
		Logger: s.log, Advisories: s.advisories, Domain: o.Domain, Consumers: o.Limits.MaxConsumers, WallClock: o.WallClock,
		ChangeLogBytes: o.ChangeLogBytes, Tenants: s.tenants,
		Allowance:  func(account string) delivery.Allowance { return s.quotas.of(account) },
		CheckLevel: s.checkLevel,
	})
	s.announce.svc = s
	s.quotas = newQuotas(s)
	s.enablement = newEnablement(s)
	s.mirror = mirror.New(mirror.Options{Logger: s.log, Domain: o.Domain, Republish: s.acks.Republish, Ceiling: s.quotas.ceiling})
	s.makers = []func(*hosted) part{newIngest, newDirect, newConsumers, newCopies, newSchedules, newLeaseKeeper, newRestoreReaper}
	return s
}

// Tenants returns the accounts' resources, for cluster.Options. The service releases them.
func (s *Service) Tenants() *tenant.Registry { return s.tenants }

// Attach connects the service to the cluster, so that servers can forward requests to each other. It must be called
// before the cluster starts.
func (s *Service) Attach(c *cluster.Cluster) {
	s.cluster = c
	s.remote = c.ServeRequests(s.serveFor)
	s.forwarder = direct.NewForwarder(c, s.remote, s.opts.Broker, func(cs *cluster.Stream) *direct.Handler {
		if h := s.of(cs); h != nil {
			return h.gets
		}
		return nil
	})
	s.watcher = newGroupWatcher(s)
	s.delivery.Attach(c)
}

// Dismissing returns a dismiss.Service that knows of this service's watchers and sessions. It must be called before the
// cluster is started.
func (s *Service) Dismissing(o dismiss.Options) *dismiss.Service {
	o.Watchers = func(cs *cluster.Stream) []string { return s.delivery.WatcherAddresses(cs) }
	s.dismiss = dismiss.New(o)
	return s.dismiss
}

// Start begins to serve requests, in the accounts there are and in those to come.
func (s *Service) Start(c *cluster.Cluster) {
	if s.cluster == nil {
		s.cluster = c
	}
	s.started.Store(true)
	s.mirror.Start(c, s.remote)
	s.delivery.Start(c)
	s.quotas.start()
	s.enablement.start()
	s.opts.Broker.WatchAccounts(func(a *broker.Account) { s.openAccount(a) })
}

// Ready waits until every stream that exists serves. A server should wait for it, for a while, before
// it listens to clients: until then a publish to a stream may find nobody who takes it.
func (s *Service) Ready(ctx context.Context) error {
	defer s.quotas.ready()
	defer s.AccountsChanged() // Decide about all accounts before clients connect.
	if err := loop.Await(ctx, s.cluster.ReadMeta); err != nil {
		return err
	}
	for _, ms := range s.cluster.Meta().Streams("") {
		err := loop.Await(ctx, func(done func(error)) {
			s.cluster.FindStream(ms.Account, ms.Config.Name, func(_ *cluster.Stream, err error) { done(err) })
		})
		if err != nil {
			return fmt.Errorf("stream %s > %s: %w", ms.Account, ms.Config.Name, err)
		}
	}
	return nil
}

// Drain tells those who wait for messages that the server goes. It is for the time before their
// connections are closed; nothing is delivered to consumers afterwards.
func (s *Service) Drain() { s.delivery.Drain() }

// Close stops serving and waits for requests in progress. Call it after the cluster's Stop, which answers every waiter,
// and before its Close, which closes the engines that consumers and backups read.
func (s *Service) Close() {
	s.mu.Lock()
	s.closed = true
	streams, accounts := s.hosted, s.accounts
	s.hosted, s.accounts = nil, nil
	s.mu.Unlock()
	s.enablement.close()
	s.delivery.Leave()
	for _, a := range accounts {
		a.close()
	}
	for _, h := range streams {
		h.stop()
	}
	s.mirror.Close()
	s.backups.close()
	s.quotas.close()
	if s.remote != nil {
		s.remote.Close()
		s.watcher.close()
	}
	s.tenants.Close()
	s.TurnEnd()
}

func (s *Service) openAccount(b *broker.Account) {
	a := &account{svc: s, broker: b}
	s.mu.Lock()
	if s.closed || s.accounts[b.Name()] != nil {
		s.mu.Unlock()
		return
	}
	s.accounts[b.Name()] = a
	s.mu.Unlock()
	a.subscribe()
}

// StreamStarted begins to serve a stream. See cluster.Hooks.
func (s *Service) StreamStarted(cs *cluster.Stream) {
	h := &hosted{svc: s, stream: cs, account: s.opts.Broker.Account(cs.Account())}
	h.tenant, h.unpin = s.tenants.Acquire(cs.Account())
	h.quota, h.log = s.quotas.of(cs.Account()), s.log.With("account", cs.Account(), "stream", cs.Name())
	s.enablement.track(h.tenant, h.quota)
	cs.SetQuota(h.quota)
	for _, newPart := range s.makers {
		h.parts = append(h.parts, newPart(h))
	}
	s.mu.Lock()
	closed := s.closed
	if !closed {
		s.hosted[cs] = h
	}
	s.mu.Unlock()
	if !closed {
		h.updated()
	}
}

// StreamUpdated follows a change of configuration.
func (s *Service) StreamUpdated(cs *cluster.Stream) {
	if h := s.of(cs); h != nil {
		h.updated()
		h.quota.Invalidate() // The number of replicas may have changed.
	}
}

// StreamStopped ends serving a stream.
func (s *Service) StreamStopped(cs *cluster.Stream) {
	s.orphans.remember(cs)
	s.mu.Lock()
	h := s.hosted[cs]
	delete(s.hosted, cs)
	s.mu.Unlock()
	if h != nil {
		h.stop()
		h.quota.Invalidate()
		h.unpin()
	}
}

// LeaderChanged tells the parts that the local replica began or ceased to lead.
func (s *Service) LeaderChanged(cs *cluster.Stream) {
	if s.remote != nil {
		s.remote.Kick()
	}
	if h := s.of(cs); h != nil {
		leads := cs.IsLeader()
		if !h.led.Swap(leads) && leads && s.remote != nil {
			s.announce.elected(cs, "")
		}
		h.notify(part.LeaderChanged)
	}
}

// Applied tells the parts that something was applied.
func (s *Service) Applied(cs *cluster.Stream) {
	h := s.of(cs)
	if h == nil {
		return
	}
	if !h.ready.Load() {
		h.updated()
	}
	h.notify(part.Applied)
	h.puts.ReleaseAcks()
}

// TurnEnd sends the acknowledgements that were gathered.
func (s *Service) TurnEnd() { s.acks.Send() }

func newIngest(h *hosted) part {
	s := h.svc
	h.puts = ingest.New(h.stream, ingest.Options{
		Log: h.log, Account: h.account, Tenant: h.tenant, Acks: &s.acks, Ops: &s.ops, Load: &h.load, Advisories: s.advisories,
		Server: authz.Server{Domain: s.opts.Domain, Restricted: s.opts.Restricted}, PayloadMax: s.opts.PayloadMax,
		CheckLevel: s.checkLevel, Disabled: h.disabled, Ephemeral: s.dismiss.Registering,
		CutOff: s.dismiss.Refuses,
	})
	return h.puts
}

func newDirect(h *hosted) part {
	s := h.svc
	h.gets = direct.New(h.stream, direct.Options{
		Log: h.log, Account: h.account, Tenant: h.tenant, Ops: &s.ops, Load: &h.load, Forwarder: s.forwarder,
		CheckLevel: s.checkLevel, Disabled: h.disabled, CutOff: s.dismiss.Refuses,
		LeaseTime: func(id string, done func(direct.LeaseTime)) { s.leaseTime(h.stream, id, done) },
	})
	return h.gets
}

func newConsumers(h *hosted) part {
	h.consumers = h.svc.delivery.Open(h.stream, h.account, h)
	return h.consumers
}

func newLeaseKeeper(h *hosted) part {
	s := h.svc
	h.leases = lease.NewKeeper(h.stream, lease.Options{
		Broker: s.opts.Broker, Dismiss: s.dismiss, Remote: s.remote, Peers: func() []uint64 { return s.cluster.PeerIDs() },
		Republish: func(all []*stream.Republished) { s.acks.Republish(h.account, all) },
	})
	return h.leases
}

func newCopies(h *hosted) part {
	h.copies = h.svc.mirror.Open(h.stream, h.account, h.tenant)
	return h.copies
}
