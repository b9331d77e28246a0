// Package jetstream serves the requests under $JS.API, including backups, and assembles the components that serve each
// stream: ingest takes publishes, direct answers gets, delivery runs consumers, mirror copies from other streams, and
// lease expires leases. None of them imports this package.
//
// An acknowledgement follows the commit, an error means that nothing was or will be changed, and a request with an
// unknown outcome gets no reply. By default, a read shows every write that was acknowledged before it began. Nothing
// here blocks a publisher's goroutine.
//
// Package stream decides whether a write is valid when it applies it, and package meta whether a stream may exist.
package jetstream

import (
	"cmp"
	"context"
	"fmt"
	"log/slog"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/jetstream/authz"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/internal/jetstream/dismiss"
	"github.com/cleatkv/cleat/internal/jetstream/ingest"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/tenant"
)

// Options say whom the service works for and within which bounds.
type Options struct {
	Broker *broker.Broker
	Logger *slog.Logger

	Version   string // of the protocol, as told to clients
	Domain    string // "" for none
	Clustered bool   // this server is one of several

	// Account gives the JetStream limits of an account; false: JetStream is not for it.
	Account func(name string) (api.AccountLimits, bool)

	// Status reports whether an account has JetStream on this server. It must not block. nil: every account has.
	Status func(account string) AccountStatus

	// Quota is how many bytes the streams of an account may hold in each storage, below 0: as many as the servers
	// hold. It may change. nil: no account has any.
	Quota func(account string) (memory, file int64)

	// Tiers returns the limits of an account by number of replicas, or nil if they do not depend on it. They replace
	// those of Account and Quota. Tiers may be nil.
	Tiers func(account string) map[int]api.AccountLimits

	// Allowance is how many bytes the streams of a server may reserve in each storage; below 0, or nil: no limit.
	Allowance func() (memory, file int64)

	// PayloadMax returns this server's max_payload. It may be nil.
	PayloadMax func() int

	// Restricted reports whether some senders have less than full permissions in an account, see client. nil: none has.
	Restricted func(account string) bool

	// Client describes a client of this server to those who listen for advisories, nil if it is gone. nil: none is.
	Client func(id uint64) *api.ClientInfo

	Limits   Limits
	Defaults Defaults

	// ChangeLogBytes bounds the memory of the change logs that serve watchers; 0: the default.
	ChangeLogBytes int64

	WallClock func() int64 // in Unix nanoseconds; nil: the machine's
}

// Limits are the server's own bounds on what users may ask for; 0 is none.
type Limits struct {
	DuplicateWindow time.Duration
	MaxAckPending   int
	MaxRequestBatch int
	MaxHAAssets     int // replicated streams on each server
	MaxConsumers    int // of a stream, on each server, where neither it nor its account has a limit; 0: consumersDefault; below 0: none
}

// consumersDefault leaves room for a fleet of watchers. There is a bound because every reader can create consumers.
const consumersDefault = 100_000

// Service is the front. It implements cluster.Hooks, so it is made before the cluster is opened;
// requests are served from Start on.
type Service struct {
	opts       Options
	log        *slog.Logger
	cluster    *cluster.Cluster  // set by Attach or Start, before the first request
	remote     *forward.Requests // to and from the other servers; nil if there are none
	forwarder  *direct.Forwarder // nil if there are no other servers
	watcher    *groupWatcher     // nil if there are no other servers
	acks       ingest.Acks
	tenants    *tenant.Registry
	delivery   *delivery.Service // of the consumers
	dismiss    *dismiss.Service  // nil unless Dismissing was called
	advisories *advisory.Publisher
	makers     []func(*hosted) part
	mirror     *mirror.Service // of the streams with origins
	ops        opstats.Counter
	backups    *backups
	quotas     *quotas
	enablement *enablement
	announce   announcer
	started    atomic.Bool // Start has set cluster

	mu       sync.RWMutex
	hosted   map[*cluster.Stream]*hosted
	accounts map[string]*account
	closed   bool
}

var _ cluster.Hooks = (*Service)(nil)

// part is one side of serving a stream: taking publishes, answering direct gets, running
// consumers. Updated and Stop are called by one goroutine at a time, LeaderChanged and Applied on
// the one that owns the stream's replica; none may block.
type part interface {
	Updated()       // the configuration may have changed; called when there is one first, too
	LeaderChanged() // the local replica may have begun or ceased to lead
	Applied()       // something was applied
	Stop()          // the stream is no longer served here
}

// hosted is one stream as this package serves it.
type hosted struct {
	svc     *Service
	stream  *cluster.Stream
	account *broker.Account
	tenant  *tenant.Account
	unpin   func()         // releases the stream's hold on its tenant.Account
	log     *slog.Logger   // with the account and the stream as fields
	quota   *quota.Account // of the account
	parts   []part

	// These components are also in parts.
	puts      *ingest.Handler
	gets      *direct.Handler
	consumers *delivery.Set
	copies    *mirror.Stream
	leases    *lease.Keeper

	renewals renewalQueue // used on every server, not only on the leader

	ready atomic.Bool // the parts have a configuration
	led   atomic.Bool // when LeaderChanged was called last
	mu    struct {
		sync.Mutex // held while the parts are updated or stopped
		stopped    bool
	}
}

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
	}
	s.advisories = &advisory.Publisher{Broker: o.Broker, Log: s.log}
	s.delivery = delivery.New(delivery.Options{
		Logger: s.log, Advisories: s.advisories, Domain: o.Domain, Consumers: o.Limits.MaxConsumers, WallClock: o.WallClock,
		ChangeLogBytes: o.ChangeLogBytes, Tenants: s.tenants,
		Allowance:  func(account string) delivery.Allowance { return s.quotas.of(account) },
		CheckLevel: s.checkLevel, Understands: s.understands,
	})
	s.announce.svc = s
	s.quotas = newQuotas(s)
	s.enablement = newEnablement(s)
	s.mirror = mirror.New(mirror.Options{Logger: s.log, Domain: o.Domain, Republish: s.acks.Republish})
	s.makers = []func(*hosted) part{newIngest, newDirect, newConsumers, newCopies, newSchedules, newLeaseKeeper, newRestoreReaper}
	return s
}

// Tenants returns the accounts' resources, for cluster.Options. The service releases them.
func (s *Service) Tenants() *tenant.Registry { return s.tenants }

// Attach lets requests pass between the servers of the cluster. It must be called before the cluster
// is started.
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
	defer s.enablement.ready()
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
	s.cluster.AwaitFormat(ctx)
	return nil
}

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

// understands calls s.cluster.Understands. Components that are created before s.cluster is set use it as their
// callback.
func (s *Service) understands(format int) bool { return s.cluster.Understands(format) }

// writerFor returns the value of api.HeaderWriter for a write of an API handler; see ingest.WriterFor.
func (s *Service) writerFor(cs *cluster.Stream, cfg *api.StreamConfig, by *broker.Client) string {
	return ingest.WriterFor(cs, cfg, by, s.understands)
}

func (s *Service) of(cs *cluster.Stream) *hosted {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.hosted[cs]
}

// updated passes a configuration to the parts. On a single server a stream that was created but does not
// have its first one yet would refuse every publish, so nobody shall find it before. In a cluster the
// leader may have it already, and so do clients: they shall find the stream on all servers. What they
// publish goes to the leader, and gets wait until the replica here is as far.
func (h *hosted) updated() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.stopped {
		return
	}
	if m := h.stream.Machine(); m != nil && m.ConfigRevision() == 0 {
		if h.svc.remote == nil {
			return
		}
	} else if !h.ready.Swap(true) && h.svc.remote != nil {
		defer h.svc.remote.Kick()
	}
	h.notify(part.Updated)
}

func (h *hosted) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.stopped = true
	h.notify(part.Stop)
}

func newIngest(h *hosted) part {
	s := h.svc
	h.puts = ingest.New(h.stream, ingest.Options{
		Log: h.log, Account: h.account, Tenant: h.tenant, Acks: &s.acks, Ops: &s.ops, Advisories: s.advisories,
		Server: authz.Server{Domain: s.opts.Domain, Restricted: s.opts.Restricted}, PayloadMax: s.opts.PayloadMax,
		Understands: s.understands, CheckLevel: s.checkLevel, Disabled: h.disabled, Ephemeral: s.dismiss.Registering,
	})
	return h.puts
}

func newDirect(h *hosted) part {
	s := h.svc
	h.gets = direct.New(h.stream, direct.Options{
		Log: h.log, Account: h.account, Tenant: h.tenant, Ops: &s.ops, Forwarder: s.forwarder,
		CheckLevel: s.checkLevel, Disabled: h.disabled,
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

// Drain tells those who wait for messages that the server goes. It is for the time before their
// connections are closed; nothing is delivered to consumers afterwards.
func (s *Service) Drain() { s.delivery.Drain() }

// account is one account as this package serves it.
type account struct {
	svc    *Service
	broker *broker.Account
	subs   []*broker.Sub

	total, errors atomic.Uint64 // API calls
}

// limits of the account; false if JetStream is not for it.
func (a *account) limits() (api.AccountLimits, bool) { return a.svc.opts.Account(a.broker.Name()) }

// accountOf finds an account that is served, or nil.
func (s *Service) accountOf(name string) *account {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.accounts[name]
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

func (a *account) close() {
	for _, sub := range a.subs {
		sub.Close()
	}
}

// isBucket reports whether a stream holds keys.
func isBucket(name string) bool {
	_, ok := kv.BucketName(name)
	return ok
}
