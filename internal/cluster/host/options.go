package host

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Options are the settings that the components of a cluster share. cluster.Options documents them.
type Options struct {
	FS           vfs.FS
	Dir          string
	Name         string
	Route        *Route // nil: a standalone server
	Logger       *slog.Logger
	MessagesOnly bool
	HoldFormat   bool
	WallClock    func() int64
	OnFatal      func(error)

	ShardsPerAccount int
}

// Route configures the connections to the other servers of the cluster.
type Route struct {
	Cluster   string             // the cluster's name
	Listen    string             // host:port
	Advertise string             // host:port for other servers to dial; "" uses the address they observe
	Seeds     []string           // host:port of the configured routes, this server's own included
	Login     peer.Login         // see peer.Options
	TLS       func() *tls.Config // see peer.Options
	Tags      []string
	UniqueTag string // prefix of the tags that name zones; see placement.Rules

	// ExplicitBootstrap lets this server form a cluster only after PrepareNewCluster. It can always join one.
	ExplicitBootstrap bool

	// The network, see peer.Options; nil: TCP.
	ListenOn func(address string) (net.Listener, error)
	Dial     func(ctx context.Context, address string) (net.Conn, error)
	Resolve  peer.Resolver
}

// ShownRoute returns the route listener's address with the configured host, or 0.0.0.0 for all interfaces.
func (o *Options) ShownRoute(a net.Addr) string {
	host, _, _ := net.SplitHostPort(o.Route.Listen)
	_, port, _ := net.SplitHostPort(a.String())
	return net.JoinHostPort(cmp.Or(host, "0.0.0.0"), port)
}
