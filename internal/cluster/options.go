package cluster

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Outcomes other than a result. See the packages replica and remote.
var (
	ErrUnavailable = replica.ErrUnavailable
	ErrUnknown     = replica.ErrUnknown
	ErrOverloaded  = replica.ErrOverloaded
	ErrNoSpace     = forward.ErrNoSpace
	ErrGone        = forward.ErrGone
)

// Waiter hears the outcome of one command; see replica.Waiter.
type Waiter = replica.Waiter

// WaiterFunc is a Waiter made of a function.
type WaiterFunc func(result any, err error)

// Done calls the function.
func (f WaiterFunc) Done(result any, err error) { f(result, err) }

// Hooks are called when something happens to a stream. None may block.
type Hooks interface {
	// StreamStarted, StreamUpdated and StreamStopped follow the meta group's decisions, in
	// order for each stream. They run on the goroutine that reconciles.
	StreamStarted(*Stream)
	StreamUpdated(*Stream)
	StreamStopped(*Stream)

	// LeaderChanged and Applied run on the goroutine that owns the stream's replica: the
	// replica began or ceased to lead; something was applied.
	LeaderChanged(*Stream)
	Applied(*Stream)

	// TurnEnd comes after a batch of waiters was answered: flush what they wrote.
	TurnEnd()
}

// Options say where a server keeps its data and who it is.
type Options struct {
	FS     vfs.FS
	Dir    string // data of this server and of no other
	Name   string // server name
	Route  *Route // nil: a single server
	Hooks  Hooks
	Logger *slog.Logger

	// MessagesOnly makes a server without streams: see startMessages. It needs a Route, and neither
	// FS nor Dir nor Hooks.
	MessagesOnly bool

	// ReplaceAfter is how long a server may be out of reach before its replicas are rebuilt on others;
	// 0: for ever.
	ReplaceAfter time.Duration

	// TransferRate bounds the bytes a second of replicas' states that are sent to other servers, and those
	// that are received; 0: no bound.
	TransferRate int64

	// Allowance is how many bytes the streams of either storage may hold on this server, below 0: as many as there
	// is room for. It may change. nil: no limit.
	Allowance func() (memory, file int64)

	// WallClock is the time by which commands are stamped, in Unix nanoseconds; nil: the machine's.
	WallClock func() int64

	// TrustLocalData is the operator's override of the rollback protection: replicas vote and serve with what they have,
	// and a sole voter does not wait for the meta group.
	TrustLocalData bool

	// HoldFormat keeps this server from raising the cluster's format, so that a rollback stays possible.
	HoldFormat bool

	// Republish publishes the copies of expiry markers that a stream's configuration asks for. It must not block.
	Republish func(*Stream, []*stream.Republished)

	// CheckEvery is how often the replicas of a stream are compared; 0: every ten minutes, below 0: never.
	CheckEvery time.Duration

	// LogKept is how many log entries stay for replicas that are late, which else are sent a whole state; 0: as many
	// as suit production.
	LogKept uint64

	balanceAfter    time.Duration // see balance; of tests
	quorumLossAfter time.Duration // see quorumloss.go; 0: quorumLossAfter
	repairEvery     time.Duration // see repair.go; 0: repairEvery

	// OnFatal is called once if the server must stop because its log can no longer be
	// trusted. It must not block.
	OnFatal func(error)
}

// Route says where a server meets the other servers of its cluster.
type Route struct {
	Cluster        string   // the cluster's name
	Listen         string   // host:port
	Advertise      string   // host:port that others are to use, "" for where they find this server
	Seeds          []string // host:port of the configured routes, this server's own included
	User, Password string
	Login          peer.Login         // see peer.Options
	TLS            func() *tls.Config // see peer.Options
	Tags           []string
	UniqueTag      string // prefix of the tags that name zones; see placement.Rules

	// The network, see peer.Options; nil: TCP.
	ListenOn func(address string) (net.Listener, error)
	Dial     func(ctx context.Context, address string) (net.Conn, error)
}

// shownRoute is the address for other servers with the host as it was configured, 0.0.0.0 for all
// interfaces.
func (o *Options) shownRoute(a net.Addr) string {
	host, _, _ := net.SplitHostPort(o.Route.Listen)
	_, port, _ := net.SplitHostPort(a.String())
	return net.JoinHostPort(cmp.Or(host, "0.0.0.0"), port)
}
