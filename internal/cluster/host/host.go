package host

import (
	"context"
	"errors"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// ErrRestart marks a fatal error after which the server should be started again immediately, without an operator.
var ErrRestart = errors.New("the server must restart to recover")

// Host holds the state that all components share: the server's identity, its log, the meta state machine and its
// lifetime. It has no references to those components.
type Host struct {
	Options Options
	Process uint64 // random; distinguishes this process from others on the same data directory
	Clock   *Clock
	Records *repair.Records
	Ctx     context.Context // ends when the server stops

	// These fields are set while the server opens its data, before Formed is closed, and never change afterwards.
	Log       *wal.Log
	MetaShard *replica.Shard

	Shards Shards

	id          atomic.Pointer[Identity]
	metaMachine atomic.Pointer[meta.Machine]
	formed      chan struct{}
	cancel      context.CancelFunc
	wg          sync.WaitGroup
	fatal       atomic.Pointer[error]
}

// New returns a host that has no identity yet, and has opened nothing.
func New(o Options) *Host {
	h := &Host{Options: o, Process: RandomID(), formed: make(chan struct{}), Records: repair.NewRecords(o.FS, filepath.Join(o.Dir, DamagedDir))}
	h.id.Store(new(Identity))
	h.Clock = newClusterClock(&o)
	h.Ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// Go runs f in a goroutine that Wait waits for. f must return soon after Done is closed.
func (h *Host) Go(f func()) { h.wg.Go(f) }

// Cancel closes Done.
func (h *Host) Cancel() { h.cancel() }

// Wait waits for the goroutines that Go has started.
func (h *Host) Wait() { h.wg.Wait() }

// SetFormed closes Formed.
func (h *Host) SetFormed() { close(h.formed) }

// SetMeta publishes the meta state machine once the meta group is open.
func (h *Host) SetMeta(m *meta.Machine) { h.metaMachine.Store(m) }

// ServerID is this server's id.
func (h *Host) ServerID() uint64 { return h.id.Load().Server }

// Clustered reports whether this server is meant to have peers.
func (h *Host) Clustered() bool { return h.Options.Route != nil }

// Formed is closed when this server belongs to a cluster and has opened its local data. See membership.Barrier.
func (h *Host) Formed() <-chan struct{} { return h.formed }

// Done is closed when the cluster is being closed.
func (h *Host) Done() <-chan struct{} { return h.Ctx.Done() }

// Meta returns the meta state machine for reading, or nil until it is open, which is before Formed.
func (h *Host) Meta() *meta.Machine { return h.metaMachine.Load() }

// MessagesOnly reports whether this server has JetStream disabled.
func (h *Host) MessagesOnly() bool { return h.Options.MessagesOnly }

// ServerName is the name of this server.
func (h *Host) ServerName() string { return h.Options.Name }

// Identity returns the server's current identity.
func (h *Host) Identity() Identity { return *h.id.Load() }

// SetIdentity changes the identity in memory. Only the goroutine that opens the server calls it, and later MarkFormat.
func (h *Host) SetIdentity(id Identity) { h.id.Store(&id) }

// Failure returns the error that was passed to Fail, or nil.
func (h *Host) Failure() error {
	if err := h.fatal.Load(); err != nil {
		return *err
	}
	return nil
}

// Fail is called when this server cannot continue, for example because its log failed or it cannot join. No write is
// acknowledged afterwards, and the owner of the Cluster stops the process.
func (h *Host) Fail(err error) {
	if h.fatal.CompareAndSwap(nil, &err) && h.Options.OnFatal != nil {
		h.Options.OnFatal(err)
	}
}

// DiskFailed stops this server after an I/O error in its data directory. Acknowledged writes were already fsynced, so
// they survive the restart.
func (h *Host) DiskFailed(err error) {
	h.Fail(fmt.Errorf("%w: the disk of %s has failed; no acknowledged write is lost: check the disk, then restart the server", err, h.Options.Dir))
}

// Report logs a failed maintenance step that concerns no single group. It ignores a nil error.
func (h *Host) Report(what string, err error) {
	if err != nil {
		h.Options.Logger.Error("Maintenance failed", "target", what, "error", err)
	}
}

// Warn logs a problem that a storage engine reports.
func (h *Host) Warn(text string) { h.Options.Logger.Warn("Storage engine warning", "error", text) }

// CreateLog creates a group's Raft log if this server has none. An initial member's log starts at the group's bootstrap
// entry. A joining member's log is empty until a snapshot arrives.
func (h *Host) CreateLog(g wal.GroupID, e storage.Engine, begin replica.Entry, what string) error {
	st, ok := h.Log.State(g)
	switch {
	case ok:
		return nil // The replica detects any corruption when it opens.
	case st.Damage != nil:
		// The server's log is partly corrupt, and this group's records may have been in that part. With a new log, the
		// replica would forget the votes that it has cast.
		return fmt.Errorf("%s cannot create its log: %w", what, st.Damage)
	}
	if at := e.Applied(); at.Index > begin.Index {
		return fmt.Errorf("%w: %s has data (up to log entry %d) but no log: files in %s are missing", replica.ErrLost, what, at.Index, filepath.Join(h.Options.Dir, WALDir))
	}
	u := replica.Genesis(g)
	if begin.Index == 0 {
		u = replica.Joining(g)
	}
	h.Log.Submit([]wal.Update{u}, func(error) {})
	return nil
}

// Name is the name of the cluster, or "".
func (h *Host) Name() string {
	if h.Options.Route == nil {
		return ""
	}
	return h.Options.Route.Cluster
}

// GenesisEntry returns the position at which a group with these initial members starts.
func GenesisEntry(members []uint64) replica.Entry {
	return replica.Entry{
		Index: replica.GenesisIndex, Term: replica.GenesisTerm,
		Conf: replica.EncodeConf(&pb.ConfState{Voters: members}),
	}
}

// WriteLog writes the updates and waits until they and all earlier ones are durable.
func WriteLog(log *wal.Log, updates ...wal.Update) error {
	written := make(chan error, 1)
	log.Submit(updates, func(err error) { written <- err })
	return <-written
}
