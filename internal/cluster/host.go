package cluster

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

// host holds the state that all components share: the server's identity, its log, the meta state machine and its
// lifetime. It does not refer to any component.
type host struct {
	opts    hostOptions
	process uint64 // random; distinguishes this process from others on the same data directory
	clock   *Clock
	records *repair.Records
	ctx     context.Context // ends when the server stops

	// These are set while the server opens its data, before Formed, and do not change afterwards.
	log       *wal.Log
	metaShard *replica.Shard

	streamShards Shards

	id          atomic.Pointer[identity]
	metaMachine atomic.Pointer[meta.Machine]
	formed      chan struct{}
	cancel      context.CancelFunc
	wg          sync.WaitGroup
	fatal       atomic.Pointer[error]
}

// newHost returns a host that has no identity yet, and has opened nothing.
func newHost(o hostOptions) *host {
	h := &host{opts: o, process: randomID(), formed: make(chan struct{}), records: repair.NewRecords(o.FS, filepath.Join(o.Dir, damagedDir))}
	h.id.Store(new(identity))
	h.clock = newClusterClock(&o)
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

// Go runs f in a goroutine that Wait waits for. f must return soon after Done is closed.
func (h *host) Go(f func()) { h.wg.Go(f) }

// Cancel closes Done.
func (h *host) Cancel() { h.cancel() }

// Wait waits for the goroutines that Go has started.
func (h *host) Wait() { h.wg.Wait() }

// setFormed closes Formed.
func (h *host) setFormed() { close(h.formed) }

// setMeta publishes the meta state machine once the meta group is open.
func (h *host) setMeta(m *meta.Machine) { h.metaMachine.Store(m) }

// ServerID is this server's id.
func (h *host) ServerID() uint64 { return h.id.Load().server }

// Clustered reports whether this server is meant to have peers.
func (h *host) Clustered() bool { return h.opts.Route != nil }

// Formed is closed when this server belongs to a cluster and has opened its local data.
func (h *host) Formed() <-chan struct{} { return h.formed }

// Done is closed when the cluster is being closed.
func (h *host) Done() <-chan struct{} { return h.ctx.Done() }

// Meta returns the meta state machine for reading, or nil before Formed.
func (h *host) Meta() *meta.Machine { return h.metaMachine.Load() }

// MessagesOnly reports whether this server has JetStream disabled.
func (h *host) MessagesOnly() bool { return h.opts.MessagesOnly }

// ServerName is the name of this server.
func (h *host) ServerName() string { return h.opts.Name }

// identity returns the server's current identity.
func (h *host) identity() identity { return *h.id.Load() }

// setIdentity changes the identity in memory. Only the goroutine that opens the server calls it, and later markFormat.
func (h *host) setIdentity(id identity) { h.id.Store(&id) }

// failure returns the error that was passed to onFatal, or nil.
func (h *host) failure() error {
	if err := h.fatal.Load(); err != nil {
		return *err
	}
	return nil
}

// onFatal is called when this server cannot continue, for example because its log failed or it cannot join. No write is
// acknowledged afterwards, and the owner of the Cluster stops the process.
func (h *host) onFatal(err error) {
	if h.fatal.CompareAndSwap(nil, &err) && h.opts.OnFatal != nil {
		h.opts.OnFatal(err)
	}
}

// diskFailed stops this server after an I/O error in its data directory. Acknowledged writes were already fsynced, so
// they survive the restart.
func (h *host) diskFailed(err error) {
	h.onFatal(fmt.Errorf("%w: the disk of %s has failed; no acknowledged write is lost: check the disk, then restart the server", err, h.opts.Dir))
}

// report logs a failed maintenance step that concerns no single group. It ignores a nil error.
func (h *host) report(what string, err error) {
	if err != nil {
		h.opts.Logger.Error("Maintenance failed", "target", what, "error", err)
	}
}

// warn logs a problem that a storage engine reports.
func (h *host) warn(text string) { h.opts.Logger.Warn("Storage engine warning", "error", text) }

// createLog creates a group's Raft log if this server has none. An initial member's log starts at the group's bootstrap
// entry. A joining member's log is empty until a snapshot arrives.
func (h *host) createLog(g wal.GroupID, e storage.Engine, begin replica.Entry, what string) error {
	st, ok := h.log.State(g)
	switch {
	case ok:
		return nil // The replica detects any corruption when it opens.
	case st.Damage != nil:
		// The server's log is partly corrupt, and this group's records may have been in that part. With a new log, the
		// replica would forget the votes that it has cast.
		return fmt.Errorf("%s cannot create its log: %w", what, st.Damage)
	}
	if at := e.Applied(); at.Index > begin.Index {
		return fmt.Errorf("%w: %s has data (up to log entry %d) but no log: files in %s are missing", replica.ErrLost, what, at.Index, filepath.Join(h.opts.Dir, walDir))
	}
	u := replica.Genesis(g)
	if begin.Index == 0 {
		u = replica.Joining(g)
	}
	h.log.Submit([]wal.Update{u}, func(error) {})
	return nil
}

// Name is the name of the cluster, or "".
func (h *host) Name() string {
	if h.opts.Route == nil {
		return ""
	}
	return h.opts.Route.Cluster
}

// genesisEntry returns the position at which a group with these initial members starts.
func genesisEntry(members []uint64) replica.Entry {
	return replica.Entry{
		Index: replica.GenesisIndex, Term: replica.GenesisTerm,
		Conf: replica.EncodeConf(&pb.ConfState{Voters: members}),
	}
}

// writeLog writes the updates and waits until they and all earlier ones are durable.
func writeLog(log *wal.Log, updates ...wal.Update) error {
	written := make(chan error, 1)
	log.Submit(updates, func(err error) { written <- err })
	return <-written
}
