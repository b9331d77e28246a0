package cluster

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"math"
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/wal"
)

// health holds the health of this server's replica of a stream. Any goroutine may read it; only the repairer changes it.
type health struct {
	now atomic.Pointer[repair.Health]

	mu     sync.Mutex // held across the actions of a transition
	logged bool       // a failing action has been logged

	catchUp catchUp
	loss    lossReport
}

var healthy repair.Health

// get returns the current health, which must not be modified.
func (h *health) get() *repair.Health { return cmp.Or(h.now.Load(), &healthy) }

func (h *health) state() repair.State { return h.get().State }

// healthError describes a replica's problem, or returns nil if it is healthy.
func healthError(h *repair.Health) error {
	switch h.State {
	case repair.LogOnly:
		return fmt.Errorf("the local replica lost its state; it still votes and keeps its log while it fetches a snapshot from another server: %w", h.Cause)
	case repair.Suspect:
		return fmt.Errorf("the local replica is quarantined until its log is repaired or it is replaced: %w", h.Cause)
	case repair.Lost:
		return fmt.Errorf("the local replica is lost and is being replaced: %w", h.Cause)
	}
	return h.Cause
}

// recordedCause converts a replica's health record into an error, or returns nil if there is no record.
func recordedCause(records *repair.Records, name string) error {
	switch r := records.Get(name); r.State {
	case repair.Lost, repair.Suspect:
		return fmt.Errorf("%w: found earlier: %s", replica.ErrLost, r.Text)
	case repair.LogOnly:
		return fmt.Errorf("%w: found earlier: %s", replica.ErrStateLost, r.Text)
	case repair.Diverged:
		return consistency.Undecided{Why: fmt.Errorf(`the replica stays stopped until it is kept or discarded with "cleat cluster resolve" (marker %s): %s`, records.Path(name, r.State), r.Text)}
	case repair.Frozen:
		return errors.New("the local replica was frozen by an earlier release after the group lost its quorum")
	}
	return nil
}

// isLoss reports whether err means that a replica lost data, rather than a transient failure.
func isLoss(err error) bool {
	var log *wal.DamageError
	var engine *storage.CorruptError
	return errors.Is(err, replica.ErrLost) || errors.Is(err, replica.ErrStateLost) || errors.As(err, &log) || errors.As(err, &engine)
}

// isRepairable reports whether err means that a replica lost only a known range of log entries.
func isRepairable(err error) bool {
	var d *wal.DamageError
	return errors.As(err, &d) && !d.Unknown
}

// frozenRecord is the health record of a frozen replica: one that an earlier release stopped when its group lost
// quorum.
type frozenRecord struct {
	Epoch   uint64          `json:"epoch"` // of the assignment in which it was frozen
	Remains replica.Remains `json:"remains"`
}

// frozenOf decodes the health record of a replica that an earlier release froze after a loss of quorum. If the record
// is malformed, the result marks the replica as unusable for a recovery.
func frozenOf(h *repair.Health) (f frozenRecord) {
	if err := json.Unmarshal([]byte(h.Text), &f); err != nil || f.Remains.Member != h.Replica {
		return frozenRecord{math.MaxUint64, replica.Remains{Member: h.Replica, Waits: "it is frozen, and its record is malformed"}}
	}
	return f
}

// catchUp tracks whether a follower has caught up since it started or was last cut off. A follower cannot see its own
// lag, because Raft caps its commit index at the end of its log, so it asks the leader for a read index.
type catchUp struct {
	done   atomic.Pointer[replica.Replica] // the replica that has caught up
	asking atomic.Bool
}

// probe requests a read index unless the replica is known to have caught up. It does not block.
func (c *catchUp) probe(r *replica.Replica) {
	if r == nil || c.done.Load() == r {
		return
	}
	switch st := r.Status(); {
	case st.Leading:
		c.done.Store(r)
	case st.Leader == 0 || st.Leader == r.ID() || st.CutOff || st.LogOnly || st.Applied < replica.GenesisIndex:
	case !c.asking.Swap(true):
		r.ReadIndex(func(err error) {
			if err == nil {
				c.done.Store(r)
			}
			c.asking.Store(false)
		})
	}
}

// review is called periodically. If the replica has lost its leader, it no longer counts as caught up. review then
// probes the leader again if needed.
func (c *catchUp) review(r *replica.Replica) {
	if r == nil {
		c.done.Store(nil)
		return
	}
	if st := r.Status(); st.Leader == 0 || st.CutOff {
		c.done.Store(nil)
	}
	c.probe(r)
}
