package cluster

import (
	"log/slog"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/panics"
	"github.com/cleatkv/cleat/internal/tenant"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Errors that a command can end with instead of a result. See packages replica and forward.
var (
	ErrUnavailable = replica.ErrUnavailable
	ErrUnknown     = replica.ErrUnknown
	ErrOverloaded  = replica.ErrOverloaded
	ErrNoSpace     = forward.ErrNoSpace
	ErrGone        = forward.ErrGone
)

// Waiter receives the outcome of one command; see replica.Waiter.
type Waiter = replica.Waiter

// WaiterFunc adapts a function to Waiter.
type WaiterFunc func(result any, err error)

// Done calls the function.
func (f WaiterFunc) Done(result any, err error) { f(result, err) }

// Hooks are called when something happens to a stream. None may block.
type Hooks interface {
	// StreamStarted, StreamUpdated and StreamStopped are called as this server carries out the meta group's changes to
	// a stream. For each account they are called in order. Calls for different accounts can overlap; see runHook.
	StreamStarted(*Stream)
	StreamUpdated(*Stream)
	StreamStopped(*Stream)

	// LeaderChanged and Applied run on the goroutine that owns the stream's replica, after a leadership change and after
	// entries were applied.
	LeaderChanged(*Stream)
	Applied(*Stream)

	// TurnEnd is called after a batch of commands has completed. It should flush the replies buffered for their
	// clients.
	TurnEnd()
}

// Options configure a server's identity, storage and cluster behavior.
type Options struct {
	FS     vfs.FS
	Dir    string // this server's exclusive data directory
	Name   string // server name
	Route  *Route // nil: a single server
	Hooks  Hooks
	Logger *slog.Logger

	// Tenants owns the budgets and shards of each account. If it is nil, no account is ever released.
	Tenants *tenant.Registry

	// MessagesOnly runs a server without streams; see StartMessages. It requires Route, and does not use FS, Dir or
	// Hooks.
	MessagesOnly bool

	// ReplaceAfter is how long a server may be unreachable before its replicas are rebuilt elsewhere; 0 means never.
	ReplaceAfter time.Duration

	// OnlyReportSlowness, if set, says whether this server keeps its leaders and clients while it is not keeping up.
	OnlyReportSlowness func() bool

	// TransferRate limits snapshot traffic in each direction, in bytes per second; 0 means unlimited.
	TransferRate int64

	// Allowance returns this server's current limits on memory and file storage, in bytes. A negative limit or a nil
	// function means unlimited.
	Allowance func() (memory, file int64)

	// WallClock timestamps commands, in Unix nanoseconds; nil means the system clock.
	WallClock func() int64

	// CPUTime returns the CPU time that the process has used, which tells a busy server from a starved one. It may be nil.
	CPUTime func() time.Duration

	// LeaseClock times read leases. It must be monotonic and count suspended time; nil means the system's uptime.
	LeaseClock func() time.Duration

	// TrustLocalData turns off the protection against a disk that was restored from an older snapshot. Replicas then
	// vote and serve with the data that they have, and a stream's only voter does not wait for the meta group to
	// confirm that it is still a member.
	TrustLocalData bool

	// HoldFormat keeps this server from raising the cluster's format, so that a rollback to the previous release stays
	// possible.
	HoldFormat bool

	// Republish publishes the markers of expired messages, for a stream that has the republish setting. It must not
	// block.
	Republish func(*Stream, []*stream.Republished)

	// CheckEvery is the interval between replica comparisons; 0 means ten minutes, and a negative value disables them.
	CheckEvery time.Duration

	// LogKept is how many log entries are retained for lagging replicas, which otherwise need a snapshot; 0 means the
	// default.
	LogKept uint64

	// SweepSpeedup, if above 1, divides the times of sweeps, for simulations.
	SweepSpeedup int

	// ShardsPerAccount is the number of goroutines that run one account's replicas; 0 derives it from the CPUs.
	ShardsPerAccount int

	balanceAfter    time.Duration // see balance; for tests
	quorumLossAfter time.Duration // see quorumloss.go; 0: quorumLossAfter
	repairEvery     time.Duration // see repairer.go; 0: repairEvery

	// OnFatal is called once if the server must stop, for example because its log has failed. It must not block.
	OnFatal func(error)
}

// Route configures the connections to the other servers of the cluster.
type Route = host.Route

// ErrRestart marks a fatal error after which the server should be started again immediately.
var ErrRestart = host.ErrRestart

// Owns reports whether a name in a data directory belongs to a server or its tools.
func Owns(name string) bool { return name == quota.BallastDir || host.Owns(name) }

// containedWaiter wraps a Waiter and recovers from its panics.
type containedWaiter struct {
	Waiter
	log *slog.Logger
}

func (w containedWaiter) Done(result any, err error) {
	defer panics.Contain(w.log, "command callback")
	w.Waiter.Done(result, err)
}
