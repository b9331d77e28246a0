package monitor

import (
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/budget"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream"
	"github.com/cleatkv/cleat/internal/server"
)

// Sources are what is shown. Only Config and Clients are needed; what is nil is not there.
type Sources struct {
	ServerID   string
	ServerName string
	Start      time.Time
	Budget     budget.Shares         // zero: those of a server without a memory limit
	Config     func() *config.Config // the present one, after reloads
	Loaded     func() time.Time      // when it was read

	Clients   Clients
	Accounts  Accounts
	JetStream JetStream
	Routes    func() []Route
	Leaves    func() []Leaf
	Health    Health
	Warnings  func(HealthQuery) []HealthWarning
	Raft      func() cluster.Stats // nil without JetStream
	// ReloadRejected reports whether the last configuration reload failed.
	ReloadRejected func() bool
	// Operations are those on the keys of buckets; nil without JetStream.
	Operations func() []jetstream.Operation
	// BucketLoads splits Operations by bucket; nil without JetStream.
	BucketLoads func() []jetstream.BucketLoad
	// Watches describes the change logs of buckets; nil without JetStream.
	Watches func() jetstream.WatchStats
	Quotas  Quotas // nil without JetStream
}

// Quotas are the storage limits; see jetstream.Service.
type Quotas interface {
	AccountQuota(account string) (memory, file int64)
	QuotaUsage() []quota.Usage
}

// Clients are the client connections.
type Clients interface {
	Addresses() Addresses
	Traffic() Traffic
	// Open returns the connections there are, Closed the last of those that ended. The order does
	// not matter.
	Open() []server.ConnInfo
	Closed() []server.ConnInfo
	// Subs lists the subscriptions of a connection, or nothing if it is not open.
	Subs(id uint64) []server.SubInfo
}

// Addresses are where clients connect to.
type Addresses struct {
	Host        string // of the listener, as bound
	Port        int
	ConnectURLs []string // told to clients
}

// Traffic counts since the server was started.
type Traffic struct {
	server.Totals // of the clients

	RouteInMsgs         int64 // from other servers
	RouteInBytes        int64
	RouteOutMsgs        int64
	RouteOutBytes       int64
	SubscriptionInserts uint64
	SubscriptionRemoves uint64
	SubscriptionLookups uint64
	Leaf                LeafTraffic
}

// LeafTraffic counts over all leaf connections, open and closed.
type LeafTraffic struct {
	InMsgs, InBytes, OutMsgs, OutBytes int64
	SlowConsumers, StaleConnections    int64
}

// Accounts are the name spaces.
type Accounts interface {
	Names() []string
	// Account returns what is known of one; false if there is none of that name.
	Account(name string) (Account, bool)
	// Shared is what an account that exists has in common with others.
	Shared(name string) Shared
}

// Account is one name space and its counts.
type Account struct {
	Name             string
	Connections      int
	TotalConnections int
	Subscriptions    int
	JetStream        bool
	SentMsgs         int64 // to its clients and leaf nodes
	SentBytes        int64
	ReceivedMsgs     int64 // from them
	ReceivedBytes    int64
	SlowConsumers    int64

	// In operator mode.
	Claims *jwt.AccountClaims
	JWT    string
	Since  time.Time // when this server learned of the JWT
}

// Tag is the account's name for people.
func (a *Account) Tag() string {
	if a.Claims != nil && a.Claims.Name != "" {
		return a.Claims.Name
	}
	return a.Name
}

// JetStream are the streams and consumers.
type JetStream interface {
	Usage() Usage
	Meta() *MetaCluster // nil on a server outside a cluster
	// Requests counts the API calls of an account.
	Requests(account string) (total, errors uint64)
	// Streams returns those with a replica on this server.
	Streams() []Stream
	// Lost returns the streams that are lost for good, and those of which this server reaches no replica.
	Lost() []LostStream
	Warnings() StorageWarnings
	// Groups returns the Raft groups of an account's streams that have a member here, by name; of the account ""
	// that of the meta group.
	Groups(account string) map[string]RaftzGroup
	// MetaDigest is the meta group's on this server.
	MetaDigest() ReplicaDigest
}

// Usage is what JetStream keeps and does on this server.
type Usage struct {
	MaxMemory, MaxStorage           int64 // what may be used
	Memory, Storage                 uint64
	ReservedMemory, ReservedStorage uint64
	Accounts, HAAssets              int
	API                             api.APIStats
}

// MetaCluster is the group that knows what exists where.
type MetaCluster struct {
	Name         string          `json:"name,omitempty"`
	Leader       string          `json:"leader,omitempty"`
	Peer         string          `json:"peer,omitempty"`
	Replicas     []*api.PeerInfo `json:"replicas,omitempty"`
	Digest       *ReplicaDigest  `json:"digest,omitempty"`
	Size         int             `json:"cluster_size"`
	QuorumNeeded int             `json:"quorum_needed"`
	Pending      int             `json:"pending"`

	Membership func() *Membership `json:"-"` // computes Jsz.Membership; nil until the server has joined

	PendingRequests int      `json:"pending_requests"`
	PendingInfos    int      `json:"pending_infos"`
	Snapshot        struct { // Not taken in such a way here.
		PendingEntries uint64 `json:"pending_entries"`
		PendingSize    uint64 `json:"pending_size"`
	} `json:"snapshot"`
}

// Stream is one stream with a replica here.
type Stream struct {
	Account   string
	Info      api.StreamInfo
	Leader    bool // this server leads it
	RaftGroup string
	// Consumers lists its consumers; it is called only when somebody asks.
	Consumers    func() []api.ConsumerInfo
	NumConsumers int
	// Summaries is called for the metrics, instead of Consumers.
	Summaries func() []jetstream.ConsumerSummary
	// Followed describes the replicated consumers that another server delivers for; NumFollowed counts them.
	Followed    func() []api.ConsumerInfo
	NumFollowed int
	// Digest reads all that the replica holds; it is called only when somebody asks.
	Digest func() ReplicaDigest
	// KeyCounts is called only for the metrics, because the first call starts to count a bucket's keys.
	KeyCounts func() *api.KeyCounts

	// LockCounts is called only for the metrics, because it visits every lock.
	LockCounts func() api.LockCounts
}

// LostStream is a stream that nobody can serve, and where its replicas are.
type LostStream struct {
	Account  string   `json:"account"`
	Name     string   `json:"name"`
	Replicas int      `json:"num_replicas"`
	Servers  []string `json:"servers"`
	// Permanent is set if the stream is lost for good. It says why, and what to do.
	Permanent string `json:"permanent,omitempty"`
}

// StorageWarnings are conditions that need an operator but do not fail the health check.
type StorageWarnings struct {
	DiskFull bool `json:"disk_full,omitempty"`
	// UnfitValueBytes is the largest size of a value that is allowed, if the disk has no space for one.
	UnfitValueBytes int64 `json:"unfit_value_bytes,omitempty"`
	// Unconfigured lists, by account, the stored streams of accounts that are not configured or have JetStream disabled.
	Unconfigured map[string][]string `json:"unconfigured_accounts,omitempty"`
}

// ReplicaDigest says what a replica holds, by a checksum: equal on replicas that have applied the same.
type ReplicaDigest struct {
	Applied uint64 `json:"applied"` // index of the last log entry in it
	Term    uint64 `json:"term"`
	SHA256  string `json:"sha256,omitempty"`
	Error   string `json:"error,omitempty"`
}

// Route is a connection to another server.
type Route struct {
	ID                   uint64
	RemoteID, RemoteName string
	Solicited            bool
	Configured           bool
	IP                   string
	Port                 int
	Start, LastActivity  time.Time
	RTT                  time.Duration
	Pending              int
	InMsgs, InBytes      int64
	OutMsgs, OutBytes    int64
	NumSubs              int // that the other server has announced
	Subs                 func() []RouteSub
}

// Health looks whether the server can do its work.
type Health interface {
	// Check returns what is wrong, nothing when all is well. It does not wait for anything.
	Check(HealthQuery) []HealthProblem
}

// HealthQuery says what to look at.
type HealthQuery struct {
	// EnabledOnly (liveness) asks only whether the server has started, ServerOnly (readiness) whether it can serve
	// clients, and MetaOnly also whether the meta group has a leader.
	ServerOnly  bool `json:"js-server-only"`
	EnabledOnly bool `json:"js-enabled-only"`
	MetaOnly    bool `json:"js-meta-only"`

	LeafRemotes bool `json:"leaf-remotes-connected"` // also require a connection to every enabled leaf remote
	Operators   bool `json:"operators-valid"`        // nats-server's; refused, because ignoring it would report a false success

	// Fsync first tests the disk with a write. It is available only to the system account, not over HTTP.
	Fsync bool `json:"fsync"`
	// RouteCertificate tries the certificate on disk against the peers, and reports a failure as a HealthRestart warning. It is
	// not available over HTTP either.
	RouteCertificate bool `json:"route-certificate"`

	// If set, only that one.
	Account  string `json:"account"`
	Stream   string `json:"stream"`
	Consumer string `json:"consumer"`
}

// HealthProblem is one thing that is wrong.
type HealthProblem struct {
	Code     int    `json:"-"`    // HTTP status: 503 when something does not work, 404 when it is not there
	Type     string `json:"type"` // one of the Health constants
	Account  string `json:"account,omitempty"`
	Stream   string `json:"stream,omitempty"`
	Consumer string `json:"consumer,omitempty"`
	Error    string `json:"error,omitempty"`
}

// Kinds of health problems.
const (
	HealthConnection = "CONNECTION"
	HealthBadRequest = "BAD_REQUEST"
	HealthJetStream  = "JETSTREAM"
	HealthAccount    = "ACCOUNT"
	HealthStream     = "STREAM"
	HealthConsumer   = "CONSUMER"

	// Only in warnings.
	HealthPeer        = "PEER"
	HealthProgress    = "PROGRESS"
	HealthQuota       = "QUOTA"
	HealthCertificate = "CERTIFICATE"
	HealthReload      = "RELOAD"
	HealthRebuild     = "REBUILD" // a snapshot transfer lacks disk space on this server
	HealthRestart     = "RESTART" // the server could not rejoin after a restart
	HealthSweep       = "SWEEP"   // a sweep of purged values is overdue, or waits for a reader
)
