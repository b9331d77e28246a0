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

// metaRecord names the record of this server's member of the meta group.
const metaRecord = "meta"

// health holds the health of this server's replica of a stream. Any goroutine may read it; only the repairer changes it.
type health struct {
	now atomic.Pointer[repair.Health]

	mu     sync.Mutex // held across the actions of a transition
	logged bool       // that an action fails

	catchUp catchUp
	loss    lossReport
}

var sound repair.Health

// get gives a value that must not be modified.
func (h *health) get() *repair.Health { return cmp.Or(h.now.Load(), &sound) }

func (h *health) state() repair.State { return h.get().State }

// explain says what is wrong with a replica, nil if it is sound.
func explain(h *repair.Health) error {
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

// recordedCause turns the record of a replica into the error that it stands for, nil if there is none.
func recordedCause(records *repair.Records, name string) error {
	switch r := records.Get(name); r.State {
	case repair.Lost, repair.Suspect:
		return fmt.Errorf("%w: found earlier: %s", replica.ErrLost, r.Text)
	case repair.LogOnly:
		return fmt.Errorf("%w: found earlier: %s", replica.ErrStateLost, r.Text)
	case repair.Diverged:
		return consistency.Undecided{Why: fmt.Errorf("the replica stays stopped until %s is removed or renamed: %s", records.Path(name, r.State), r.Text)}
	case repair.Frozen:
		return errors.New("the local replica was frozen by an earlier release after the group lost its quorum")
	}
	return nil
}

// isLoss reports whether an error says that a replica lost what it held, rather than that something else
// does not work now.
func isLoss(err error) bool {
	var log *wal.DamageError
	var engine *storage.CorruptError
	return errors.Is(err, replica.ErrLost) || errors.Is(err, replica.ErrStateLost) || errors.As(err, &log) || errors.As(err, &engine)
}

// suspect reports whether all that a replica lost is entries of its log of which is known which.
func suspect(err error) bool {
	var d *wal.DamageError
	return errors.As(err, &d) && !d.Unknown
}

// frozenRecord is the text of the record of a frozen replica.
type frozenRecord struct {
	Epoch   uint64          `json:"epoch"` // of the assignment in which it froze
	Remains replica.Remains `json:"remains"`
}

// frozenOf decodes it. With a malformed record a replica is never chosen.
func frozenOf(h *repair.Health) (f frozenRecord) {
	if err := json.Unmarshal([]byte(h.Text), &f); err != nil || f.Remains.Member != h.Replica {
		return frozenRecord{math.MaxUint64, replica.Remains{Member: h.Replica, Waits: "it is frozen, and its record is malformed"}}
	}
	return f
}
