package leaf

import (
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"net/url"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
)

// Options are what leaf nodes need to know.
type Options struct {
	Broker *broker.Broker
	Logger *slog.Logger
	NextID func() uint64 // numbers connections, together with those of clients

	ServerID, ServerName, Version, GitCommit string

	Cluster   string // the name of this server's cluster; empty if it belongs to none
	Domain    string
	JetStream bool
	APILevel  int
	NoHeaders bool

	PayloadMax    int
	PendingMax    int // bytes that may wait for one connection
	WriteDeadline time.Duration
	PingInterval  time.Duration
	PingMax       int

	Listen    *Listen // nil: no server can connect to this one
	Remotes   []Remote
	Reconnect time.Duration // how long to wait before the next attempt
	Isolate   bool          // leaves are not told of each other

	Dial func(ctx context.Context, address string) (net.Conn, error)
}

// Listen is how other servers connect.
type Listen struct {
	On          func() (net.Listener, error)
	Host        string // as configured
	Advertise   string // host:port to tell others in place of the listener's own
	NoAdvertise bool
	TLS         *TLS
	AuthTimeout time.Duration
	Auth        *auth.Authenticator
}

// TLS is how connections are encrypted.
type TLS struct {
	Config         func() *tls.Config // as of now
	Timeout        time.Duration      // for the handshake
	HandshakeFirst bool               // before the first INFO
	Fallback       time.Duration      // if not 0: INFO is sent after all to one who has sent nothing for so long
}

// Remote is a server, or a cluster of some, to connect to.
type Remote struct {
	URLs           []*url.URL
	Account        string // of this server
	Credentials    string // file with a JWT and the key for it
	NKey           string // seed
	TLS            *TLS   // nil: as the other end wants it
	Hub            bool   // This server is the hub, and the other end the leaf.
	DenyImports    []string
	DenyExports    []string
	NoRandomize    bool
	KeepURLs       bool // Addresses that the other end tells of are not used.
	Isolate        bool // The other end is not told of other leaves, as long as this server is the hub,
	AskIsolate     bool // nor this one by the other end.
	FirstInfo      time.Duration
	DialTimeout    time.Duration
	Disabled       bool
	TLSFingerprint string // changes when the TLS configuration does
}
