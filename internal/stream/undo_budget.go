package stream

import (
	"encoding/binary"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// A leader whose disks are full wraps the removals that it cannot refuse in KindUndoBudget. These constants decide what
// replicas store, so they cannot change without a new kind.
const (
	// keptValueMax is the size up to which a value is always retained. Its record would be about as large without it.
	keptValueMax = 64

	// Without any budget, the window may still grow by 1/recordShare of the values that it gives up, because their space
	// returns. Records beyond that would fill the disk, so they replace the oldest ones.
	recordShare = 4

	// undoLossEvery is the pause after which a further loss gets its own event.
	undoLossEvery = int64(time.Minute)
)

// undoBudget limits the values that the command in progress retains.
type undoBudget struct {
	left, dropped uint64
}

// WithUndoBudget wraps the command in KindUndoBudget.
func (p *Proposal) WithUndoBudget(bytes int64) Proposal {
	return Proposal{Encoded: p.AppendTo(binary.AppendUvarint([]byte{byte(KindUndoBudget)}, uint64(bytes)))}
}

// WithoutUndoBudget reverses WithUndoBudget. It returns any other command unchanged.
func (p *Proposal) WithoutUndoBudget() Proposal {
	if !p.is(KindUndoBudget) {
		return *p
	}
	return Proposal{Encoded: afterBudget(p.Encoded[1:])}
}

func (a *apply) applyUndoBudget(body []byte, r *Result) error {
	d := fields.Reader{B: body}
	bytes, t := d.Uvarint(), a.retainer
	switch {
	case d.Bad:
		return errCommand
	case t == nil:
		return a.execute(d.B, r)
	}
	budget, before := undoBudget{left: bytes}, t.archive.Bytes
	t.budget = &budget
	err := a.execute(d.B, r)
	t.budget = nil
	lost := budget.dropped > 0
	if most := max(before+budget.dropped/recordShare, smallWindowBytes); bytes == 0 && t.archive.Bytes > most {
		t.bytesMax, lost = most, true
	}
	if lost {
		if last := t.archive.Lost; last == 0 || a.now()-last >= undoLossEvery {
			a.recordEvent(classUndoLoss, &api.BucketEvent{Operation: api.EventUndoLoss})
		}
		t.archive.Lost = a.now()
	}
	return err
}

// spend charges a record's value, or drops the value if it does not fit. b may be nil.
func (b *undoBudget) spend(rec *changelog.Record) {
	switch size := uint64(len(rec.Data)); {
	case b == nil || size <= keptValueMax || rec.Is(changelog.Erased|changelog.Marker):
	case size <= b.left:
		b.left -= size
	default:
		rec.DropValue()
		b.dropped += size
	}
}
