package leaf

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/url"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// Options configure a Service.
type Options struct {
	Broker   *broker.Broker
	Sessions *auth.Sessions // shared with the client ports
	Logger   *slog.Logger
	NextID   func() uint64 // allocates connection IDs from the same sequence as for clients

	// NewKeyGuard returns the guard for one direction of a connection, given its deny list. It is required.
	NewKeyGuard func(a *broker.Account, deny []string) KeyGuard

	ServerID, ServerName, Version, GitCommit string

	Cluster   string // name of this server's cluster; empty for a standalone server
	Domain    string
	JetStream bool
	APILevel  int
	NoHeaders bool

	// HasQuorum reports whether this server serves streams and can reach a majority of its cluster. nil means always.
	HasQuorum func() bool

	// HoldsWrites reports whether this server has accepted writes that are waiting for a leader. nil means never.
	HoldsWrites func() bool

	// Report, if not nil, is called twice per connection: with an empty closeReason when it is established, and with
	// the reason when it has closed.
	Report func(i Info, closeReason string)

	// APISharing lists the accounts whose JetStream subjects cross leaf connections without a domain.
	APISharing map[string]APISharing

	PayloadMax    int
	PendingMax    int // limit of the unsent bytes per connection
	WriteDeadline time.Duration
	PingInterval  time.Duration
	PingMax       int

	// The leafnodes block's own ping settings. If not zero, they override both the above and the fast pings.
	LeafPingInterval time.Duration
	LeafPingMax      int

	Listen    *Listen // nil: no inbound connections
	Remotes   []Remote
	Reconnect time.Duration // delay between rounds of connection attempts
	Isolate   bool          // do not propagate interest between leaves

	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// APISharing says whether an account serves or forwards JetStream API requests that name no domain. Such requests cross
// leaf connections only if the default_js_domain setting maps the account to the empty domain.
type APISharing uint8

// An account either serves or forwards JetStream API requests, never both, so that two JetStream clusters cannot answer
// the same request.
const (
	APIPrivate APISharing = iota // the default: requests do not cross
	APIServe                     // the account has JetStream here and accepts requests
	APIForward                   // the account has no JetStream here and forwards requests
)

// Listen configures the listener for inbound connections.
type Listen struct {
	On          func() (net.Listener, error)
	Host        string // as configured
	Advertise   string // host:port to advertise instead of the listener's address
	NoAdvertise bool
	TLS         *TLS
	AuthTimeout time.Duration
}

// TLS configures encryption.
type TLS struct {
	Config         func() *tls.Config // returns the current certificates
	Timeout        time.Duration      // for the handshake
	HandshakeFirst bool               // the handshake precedes the first INFO
	Fallback       time.Duration      // if not zero, send INFO first to a peer that stays silent this long
}

// Remote is a server or cluster to connect to.
type Remote struct {
	URLs           []*url.URL
	Account        string // local account
	Credentials    string // path of a file with a user JWT and its seed
	NKey           string // seed
	TLS            *TLS   // nil: use TLS only if the remote or the URL requires it
	Hub            bool   // this server is the hub although it dials
	DenyImports    []string
	DenyExports    []string
	NoRandomize    bool
	KeepURLs       bool // ignore the addresses that the remote advertises
	Isolate        bool // do not send the interest of other leaves to the remote
	AskIsolate     bool // ask the remote to do the same
	FirstInfo      time.Duration
	DialTimeout    time.Duration
	Disabled       bool
	TLSFingerprint string // changes whenever the TLS configuration changes
}

// Defaults for options that are zero.
const (
	reconnectDefault    = time.Second
	firstInfoDefault    = time.Second
	dialTimeoutDefault  = time.Second
	authTimeoutDefault  = 2 * time.Second
	tlsTimeoutDefault   = 2 * time.Second
	pingIntervalDefault = 2 * time.Minute
)

func (o Options) withDefaults() *Options {
	o.Logger = cmp.Or(o.Logger, slog.Default())
	o.Reconnect = cmp.Or(o.Reconnect, reconnectDefault)
	o.PingInterval = cmp.Or(o.PingInterval, pingIntervalDefault)
	o.PingMax = cmp.Or(o.PingMax, 2)
	o.PayloadMax = cmp.Or(o.PayloadMax, 1<<20)
	o.PendingMax = cmp.Or(o.PendingMax, 64<<20)
	o.WriteDeadline = cmp.Or(o.WriteDeadline, 10*time.Second)
	if o.Listen != nil {
		l := *o.Listen
		l.AuthTimeout = cmp.Or(l.AuthTimeout, authTimeoutDefault)
		o.Listen = &l
	}
	if o.HasQuorum == nil {
		o.HasQuorum = func() bool { return true }
	}
	if o.HoldsWrites == nil {
		o.HoldsWrites = func() bool { return false }
	}
	return &o
}

// origin returns the name by which the remote identifies this end: the cluster's name, or the server's name if it is
// standalone.
func (o *Options) origin() string { return cmp.Or(o.Cluster, o.ServerName) }
