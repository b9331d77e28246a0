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
	"log/slog"
	"runtime/debug"
	"sync"
	"sync/atomic"
	"time"

	"golang.org/x/time/rate"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/advisory"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/jetstream/direct"
	"github.com/cleatkv/cleat/internal/jetstream/dismiss"
	"github.com/cleatkv/cleat/internal/jetstream/ingest"
	"github.com/cleatkv/cleat/internal/jetstream/lease"
	"github.com/cleatkv/cleat/internal/jetstream/mirror"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/stream"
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

	conflictLogs *rate.Limiter // see logConflict
	started      atomic.Bool   // Start has set cluster
	orphans      orphanedHolders

	mu       sync.RWMutex
	hosted   map[*cluster.Stream]*hosted
	accounts map[string]*account
	closed   bool
}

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
	load    opstats.Load

	// These components are also in parts.
	puts      *ingest.Handler
	gets      *direct.Handler
	consumers *delivery.Set
	copies    *mirror.Stream
	leases    *lease.Keeper

	renewals    renewalQueue // used on every server, not only on the leader
	remoteCount remoteCount

	ready atomic.Bool // the parts have a configuration, and have subscribed
	led   atomic.Bool // when LeaderChanged was called last
	mu    struct {
		sync.Mutex // held while the parts are updated or stopped
		stopped    bool
	}
}

// writerFor returns the value of api.HeaderWriter for a write of an API handler; see ingest.WriterFor.
func (s *Service) writerFor(cs *cluster.Stream, cfg *api.StreamConfig, by *broker.Client) string {
	return ingest.WriterFor(cs, cfg, by)
}

func (s *Service) of(cs *cluster.Stream) *hosted {
	s.mu.RLock()
	defer s.mu.RUnlock()
	return s.hosted[cs]
}

// updated passes the configuration to the parts. A standalone server waits until the stream has applied its first one,
// because it would refuse every publish until then. In a cluster, the leader may have applied it already, so every server
// must accept requests: it forwards puts, and gets wait for the local replica.
func (h *hosted) updated() {
	h.mu.Lock()
	defer h.mu.Unlock()
	if h.mu.stopped {
		return
	}
	m := h.stream.Machine()
	configured := m == nil || m.ConfigRevision() > 0
	if !configured && h.svc.remote == nil {
		return
	}
	h.notify(part.Updated)
	if configured && !h.ready.Load() {
		h.ready.Store(true)
		if h.svc.remote != nil {
			h.svc.remote.Kick()
		}
	}
}

func (h *hosted) stop() {
	h.mu.Lock()
	defer h.mu.Unlock()
	h.mu.stopped = true
	h.notify(part.Stop)
}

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

func (a *account) close() {
	for _, sub := range a.subs {
		sub.Close()
	}
}

// notify calls the given method on each component (part) of a stream. It recovers from a panic in one component, so
// that the others are still called and a deletion of the stream still completes.
func (h *hosted) notify(method func(part)) {
	for _, p := range h.parts {
		h.notifyOne(p, method)
	}
}

func (h *hosted) notifyOne(p part, method func(part)) {
	defer func() {
		if value := recover(); value != nil {
			h.svc.log.Error("Stream handler panicked",
				"account", h.stream.Account(), "stream", h.stream.Name(), "error", value, "stack", string(debug.Stack()))
		}
	}()
	method(p)
}

// Republish publishes the delete markers of expired keys to the stream's republish subjects. They are sent with the
// current batch of replies; see cluster.Options.Republish.
func (s *Service) Republish(cs *cluster.Stream, copies []*stream.Republished) {
	if h := s.of(cs); h != nil {
		s.acks.Republish(h.account, copies)
	}
}

// AccountStatus is what a server's own configuration or resolver says about an account.
type AccountStatus struct {
	Enabled    bool  // the account has JetStream
	Unresolved bool  // its JWT is not on this server, so Options.Account may block to fetch it
	Issued     int64 // when its JWT was issued or deleted, in Unix seconds; 0 without a JWT
}

func (s *Service) status(account string) AccountStatus {
	if s.opts.Status == nil {
		return AccountStatus{Enabled: true}
	}
	return s.opts.Status(account)
}

// disabled reports whether the stream's account is known to have no JetStream.
func (h *hosted) disabled() bool { return h.quota.Suspended() == api.ErrNotEnabledForAccount }

// hostedOf returns the streams of an account.
func (s *Service) hostedOf(account string) (all []*hosted) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	for cs, h := range s.hosted { // order: each is independent
		if cs.Account() == account {
			all = append(all, h)
		}
	}
	return all
}

// Defaults are the choices for streams that make none themselves, by metadata that clients written
// for other servers do not know.
type Defaults struct {
	RocksDB    bool // file storage is kept by the rocksdb engine
	StaleReads bool // reads do not ask the leader
	LeaseReads bool // buckets use read leases, once the cluster's format permits them

	// MinReplicas is the lowest replica count of a stream in a cluster. Requests for fewer are raised to it.
	MinReplicas int

	// Memory is how many bytes the process can spend on memory streams, or 0 if that is unknown.
	Memory int64

	// Bucket returns the default settings of a new bucket, as metadata. It may be nil.
	Bucket func(name string) map[string]string
}

// tiers returns the limits of an account by number of replicas, or nil if they do not depend on it.
func (s *Service) tiers(account string) map[int]api.AccountLimits {
	if s.opts.Tiers == nil {
		return nil
	}
	return s.opts.Tiers(account)
}

// checkLevel refuses a message whose sender asks for a higher level.
func (s *Service) checkLevel(m *broker.Msg) *api.Error {
	asked := header.Get(m.Header, api.RequiredLevelHeader)
	if len(asked) == 0 {
		return nil
	}
	return api.CheckLevel(asked, api.Level)
}
