package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// host holds the state that all components share: the server's identity, its log, the meta state machine and its
// lifetime. It does not refer to any component.
type host struct {
	opts    Options
	id      identity
	idMu    sync.Mutex // guards id.cluster, id.member and id.founder, which change once
	log     *wal.Log
	records *repair.Records
	clock   *clusterClock

	leaseStats replica.LeaseStats

	metaShard    *replica.Shard
	streamShards streamShards

	metaMachine atomic.Pointer[meta.Machine]

	formed chan struct{} // closed when this server belongs to a cluster
	ctx    context.Context
	cancel context.CancelFunc
	wg     sync.WaitGroup
	fatal  atomic.Pointer[error]
}

func newHost(o Options) *host {
	if o.WallClock == nil {
		o.WallClock = func() int64 { return time.Now().UnixNano() }
	}
	h := &host{opts: o, formed: make(chan struct{}), records: repair.NewRecords(o.FS, filepath.Join(o.Dir, damagedDir))}
	h.clock = newClusterClock(&o)
	h.ctx, h.cancel = context.WithCancel(context.Background())
	return h
}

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

func (h *host) identity() identity {
	h.idMu.Lock()
	defer h.idMu.Unlock()
	return h.id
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
