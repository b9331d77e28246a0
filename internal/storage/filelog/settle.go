package filelog

import (
	"errors"
	"sync"

	"github.com/cleatkv/cleat/internal/storage/index"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// A checkpoint begins by carrying out the changes in the journal (see deferred.go), in rounds. A round sorts the changes
// that exist when it starts, and takes them in batches: it reads a batch's messages without a lock, and stores the
// records in a short transaction. The journal keeps overriding those records, with the same contents, until the round
// ends and removes its changes. Readers therefore see no difference, and a round can stop at any point.
const (
	batchChangesMax = 4096
	indexChangesMax = 256 // per transaction, if they go to the index

	readGapMax   = 4 << 10 // reading this many unwanted bytes costs about as much as a system call
	readBytesMax = 64 << 10

	spillMarginMax = 1 << 30 // see startRound
)

// round is the progress of one round. It outlasts a failed checkpoint, so that retries do not fill the disk with copies.
// Engine.work guards it.
type round struct {
	changes int    // the round covers that many changes at the start of the journal; 0: no round
	rest    []slot // those that are not carried out yet
	spills  bool   // they go straight to the pages, not to the index
}

// settle empties the journal, and keeps it empty until take. Only the first round lets commits defer more. The caller
// holds e.work.
func (e *Engine) settle() error {
	for first := true; ; first = false {
		e.change.Lock()
		j := e.Borrow().journal
		e.Return()
		e.pager.settling = !first || j.empty()
		if first {
			e.pager.lastChanges = len(j.changes)
		}
		e.change.Unlock()
		if j.empty() {
			return nil
		}
		if e.round.changes == 0 {
			e.round = e.startRound(&j)
		}
		if err := e.finishRound(&e.round); err != nil {
			return e.noted(err)
		}
	}
}

// startRound plans a round for all changes of a journal. They go to the pages if they outweigh the pages that this
// rewrites, or would make the next commits spill anyway. That needs room for the old pages and the new ones, so on a
// nearly full disk they go to the index, where they take only the space that Dirty has announced.
func (e *Engine) startRound(j *journal) round {
	r := round{changes: len(j.changes), rest: lastChanges(j.changes, 0)}
	e.change.Lock()
	v := e.Borrow()
	_, pages := e.usage(v, pageBlock)
	pages = min(pages, int64(len(r.rest)*e.tuning.pageBytes))
	r.spills = j.bytes > e.tuning.pendingBytesMin && j.bytes >= min(pages, e.journalBytesMax()/4) && e.mayPage(v)
	e.Return()
	e.change.Unlock()
	if !r.spills {
		return r
	}
	if disk, ok := durable.Usage(e.dir.fs, e.dir.root); ok {
		r.spills = disk.AvailBytes >= uint64(2*(j.bytes+pages))+min(disk.TotalBytes/4, spillMarginMax)
	}
	return r
}

func (e *Engine) finishRound(r *round) error {
	b := batches.Get().(*settleBatch)
	defer b.release()
	for len(r.rest) > 0 {
		if err := b.load(e, r.rest); err != nil {
			return err
		}
		for records := b.records; len(records) > 0; {
			var n int
			err := e.settleStep(func(t *tx) (err error) {
				if r.spills {
					n, err = t.spillSettled(records)
				} else {
					n = t.indexSettled(records)
				}
				return err
			})
			if errors.Is(err, errSpillPostponed) {
				r.spills = false // If the disk stays full, saving the index reports it.
			} else if err != nil {
				return err
			}
			records, r.rest = records[n:], r.rest[n:]
		}
	}
	return e.settleStep(func(t *tx) error {
		t.journal, *r = t.journal.from(r.changes), round{}
		return nil
	})
}

// settleStep is rearrange, but spares the next commits the copies of the index's nodes. It leaves it to them to spill
// what it adds to the index.
func (e *Engine) settleStep(fn func(*tx) error) error {
	e.change.Lock()
	t := e.newTx(e.Claim())
	err := fn(t)
	t.began = t.pending
	if failed := t.Commit(t.Applied()); failed != nil {
		return failed
	}
	return err
}

// settled is a record whose deferred change is ready to be stored.
type settled struct {
	key     string
	value   []byte
	deleted bool
}

// indexSettled makes the first records pending changes, and returns how many.
func (t *tx) indexSettled(records []settled) int {
	records = records[:min(len(records), indexChangesMax)]
	for _, rec := range records {
		if rec.deleted {
			t.deletePageable(rec.key)
		} else {
			t.setPending(rec.key, rec.value)
		}
	}
	return len(records)
}

// spillSettled merges the first records into their pages, and returns how many. It changes nothing if it fails.
func (t *tx) spillSettled(records []settled) (int, error) {
	s := t.beginSpill()
	defer s.release()
	s.settled = records
	s.values.start(t.Index, "", records[0].key)
	s.tombstones.start(t.Index, auxDead, records[0].key)
	for !s.full() && len(s.settled) > 0 {
		if err := s.rewrite(s.nextPending()); err != nil {
			return 0, err
		}
	}
	if err := s.apply(); err != nil {
		return 0, err
	}
	return len(records) - len(s.settled), nil
}

// settleBatch holds the next records of a round, and the buffers for loading them.
type settleBatch struct {
	records []settled

	changes       []change
	cached        [][]byte // for each change, its message if that is in memory
	unread, spare []slot   // the other messages, by location
	keys, values  []byte
	read          [readBytesMax]byte
}

var batches = sync.Pool{New: func() any { return new(settleBatch) }}

func (b *settleBatch) release() {
	clear(b.records[:cap(b.records)])
	clear(b.cached[:cap(b.cached)])
	batches.Put(b)
}

// load replaces the batch's records with those of the first slots.
func (b *settleBatch) load(e *Engine, slots []slot) error {
	v := b.locate(e, slots)
	b.records, b.keys, b.values = b.records[:0], b.keys[:0], b.values[:0]
	for i := range b.changes {
		b.keys = appendBulkKey(b.keys, b.changes[i].seq)
	}
	keys := string(b.keys)
	for i := range b.changes {
		c := &b.changes[i]
		b.records = append(b.records, settled{key: keys[i*bulkKeyBytes:][:bulkKeyBytes], deleted: c.kind == changeDelete})
		if c.kind == changeSet {
			b.records[i].value = v.journal.values[c.after]
		} else if b.cached[i] != nil {
			if err := b.encode(v, i, b.cached[i]); err != nil {
				return err
			}
		}
	}
	return b.readRest(v)
}

// encode sets the value of the i-th record, given the record of its message.
func (b *settleBatch) encode(v *view, i int, rec []byte) error {
	values, err := v.appendCopy(b.values, &b.changes[i], rec)
	if err == nil {
		b.records[i].value, b.values = values[len(b.values):], values
	}
	return err
}

// readRest reads the messages that are not in memory, in the order of their locations and neighbors together.
func (b *settleBatch) readRest(v *view) error {
	b.unread, b.spare = sortSlots(b.unread, b.spare)
	for rest := b.unread; len(rest) > 0; {
		stretch, n := b.changes[rest[0].at].at, 1
		for n < len(rest) && widen(&stretch, b.changes[rest[n].at].at) {
			n++
		}
		if err := v.block(stretch.Block).read(b.read[:stretch.Len], int64(stretch.Offset)); err != nil {
			return err
		}
		for _, s := range rest[:n] {
			at := b.changes[s.at].at
			if err := b.encode(v, s.at, b.read[at.Offset-stretch.Offset:][:at.Len]); err != nil {
				return err
			}
		}
		rest = rest[n:]
	}
	return nil
}

// locate chooses the changes of the batch, and finds their messages in memory or lists them as unread. It returns the
// current view without its index, which commits change in place.
func (b *settleBatch) locate(e *Engine, slots []slot) *view {
	e.change.Lock()
	defer e.change.Unlock()
	v := *e.Borrow()
	e.Return()
	v.Index = nil
	b.changes, b.cached, b.unread = b.changes[:0], b.cached[:0], b.unread[:0]
	for i, bytes := 0, 0; i < min(len(slots), batchChangesMax) && bytes < e.tuning.batchBytes; i++ { // Its cache misses overlap.
		b.changes = append(b.changes, v.journal.changes[slots[i].at])
		bytes += int(b.changes[i].at.Len)
	}
	for i := range b.changes {
		var rec []byte
		if c := &b.changes[i]; c.kind == changeCopy {
			if rec = v.block(c.at.Block).findRecent(c.at); rec == nil {
				rec = v.tail.find(c.at)
			}
			if rec == nil {
				b.unread = append(b.unread, slot{uint64(c.at.Block)<<32 | uint64(c.at.Offset), i})
			}
		}
		b.cached = append(b.cached, rec)
	}
	return &v
}

// widen extends a stretch to a later location, if one read of both costs less than two.
func widen(stretch *index.Loc, at index.Loc) bool {
	length := at.Offset + at.Len - stretch.Offset
	if at.Block != stretch.Block || length-at.Len > stretch.Len+readGapMax || length > readBytesMax {
		return false
	}
	stretch.Len = length
	return true
}
