package lsm

import (
	"bytes"
	"errors"
	"math"
	"slices"
	"sync"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatkv/cleat/internal/storage"
)

// A compaction drops a value when it meets the newer version or the tombstone, unless an open snapshot can read the value.
// A sweep therefore waits for the older snapshots of all engines, and then compacts its keys through all levels.

// spanTablesMax bounds the tables of one level in a step of a sweep.
const spanTablesMax = 4

var _, _ storage.Sweeper = (*Engine)(nil), (*Store)(nil)

// openSnapshots numbers the snapshots of a database, and knows which are open.
type openSnapshots struct {
	mu     sync.Mutex
	issued uint64
	open   []uint64 // ascending
}

// add must be called before the snapshot is taken.
func (s *openSnapshots) add() (number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.issued++
	s.open = append(s.open, s.issued)
	return s.issued
}

func (s *openSnapshots) remove(number uint64) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if i, ok := slices.BinarySearch(s.open, number); ok {
		s.open = slices.Delete(s.open, i, i+1)
	}
}

// barrier returns a function that reports whether a snapshot from before the call is still open.
func (s *openSnapshots) barrier() (pinned func() bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	last := s.issued
	return func() bool {
		s.mu.Lock()
		defer s.mu.Unlock()
		return len(s.open) > 0 && s.open[0] <= last
	}
}

// BeginSweep implements storage.Sweeper. Each step covers the keys of about one table of the deepest level.
func (e *Engine) BeginSweep() storage.SweepStep {
	k, applied := e.current.Load().keyed, e.Applied()
	before, pinned := e.db.nextSeqNum(), e.db.snapshots.barrier()
	from, upper := k.all()
	return func(space int64) (cost int64, done bool, err error) {
		e.work.Lock()
		defer e.work.Unlock()
		switch {
		case e.closed.Load():
			return 0, false, errClosed
		case e.current.Load().keyed != k:
			return 0, true, nil // A snapshot has replaced the state, which the store's sweep covers.
		case pinned():
			return 0, false, storage.ErrSweepPinned
		}
		if err := e.checkpoint(applied); err != nil {
			return 0, false, err
		}
		to, err := e.db.spanEnd(from, upper)
		if err != nil {
			return 0, false, err
		}
		if cost, err = e.sweepSpan(from, to, before, space); err != nil {
			return cost, false, err
		}
		done = bytes.Equal(to, upper)
		if !done {
			from = to
		}
		return cost, done, nil
	}
}

// nextSeqNum returns a number above the sequence numbers of all commits so far.
func (d *database) nextSeqNum() pebble.SeqNum {
	b := d.NewBatch()
	defer b.Close()
	if b.LogData(nil, nil) != nil || d.apply(b) != nil {
		return math.MaxUint64
	}
	return b.SeqNum()
}

// spanEnd returns the end of the step that starts at from.
func (d *database) spanEnd(from, upper []byte) (to []byte, err error) {
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(from, upper))
	if err != nil {
		return nil, d.explain(err)
	}
	to = upper
	last := 0 // the last table to include: one in the deepest level
	for _, tables := range slices.Backward(levels[1:]) {
		if last < len(tables) {
			if end := append(slices.Clone(tables[last].Largest.UserKey), 0); bytes.Compare(end, to) < 0 {
				to = end
			}
			last = spanTablesMax - 1
		}
	}
	return to, nil
}

// span describes the tables of a range of keys that have commits from before a sweep.
type span struct {
	bytes  int64
	layers int      // a key can have a version in each
	pinned [][]byte // a key for each table in which a snapshot has kept dead versions
}

func (d *database) span(from, to []byte, before pebble.SeqNum) (s span, err error) {
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(from, to), pebble.WithProperties())
	for level, tables := range levels {
		tables = slices.DeleteFunc(tables, func(t pebble.SSTableInfo) bool { return t.SmallestSeqNum >= before })
		for i, t := range tables {
			s.bytes += int64(t.Size)
			if level == 0 || i == 0 {
				s.layers++
			}
			if t.Properties.SnapshotPinnedKeys > 0 {
				s.pinned = append(s.pinned, slices.MaxFunc([][]byte{from, t.Smallest.UserKey}, bytes.Compare))
			}
		}
	}
	return s, d.explain(err)
}

// sweepSpan removes the dead versions of the keys in [from, to), which must belong to the engine. The caller holds e.work.
func (e *Engine) sweepSpan(from, to []byte, before pebble.SeqNum, space int64) (cost int64, err error) {
	d := e.db
	s, err := d.span(from, to, before)
	if err != nil || s.layers <= 1 && s.pinned == nil {
		return 0, err
	}
	if cost = s.bytes; cost > space {
		return 0, storage.ErrSweepSpace
	}
	if err := d.compact(from, to); err != nil {
		return cost, err
	}
	// A snapshot may have let a value and its replacement reach one table. Only a newer key makes Pebble rewrite that.
	if s, err = d.span(from, to, before); err != nil || s.pinned == nil {
		return cost, err
	}
	for _, key := range s.pinned {
		if err := e.touch(key); err != nil {
			return cost, err
		}
	}
	if err := d.flush(); err != nil {
		return cost, err
	}
	return cost, d.compact(from, to)
}

// touch writes a new version of one of the engine's keys that changes nothing: the same value, or a tombstone if it has none.
func (e *Engine) touch(key []byte) error {
	e.change.Lock()
	defer e.change.Unlock()
	b := e.db.NewBatch()
	defer b.Close()
	value, closer, err := e.db.Get(key)
	if err == nil {
		err = errors.Join(b.Set(key, value, nil), closer.Close())
	} else if errors.Is(err, pebble.ErrNotFound) {
		err = b.Delete(key, nil)
	}
	if err != nil {
		return e.db.explain(err)
	}
	return e.db.apply(b)
}

// BeginSweep implements storage.Sweeper. Each step removes the bytes of one dropped engine, replaced state or discarded
// snapshot.
func (s *Store) BeginSweep() storage.SweepStep {
	d := s.db
	var left []keyed
	var pinned func() bool
	return func(space int64) (cost int64, done bool, err error) {
		if pinned == nil {
			if left, err = d.dropped(); err != nil {
				return 0, false, err
			}
			pinned = d.snapshots.barrier()
		}
		if len(left) == 0 {
			return 0, true, nil
		}
		if pinned() {
			return 0, false, storage.ErrSweepPinned
		}
		cost, err = d.sweepDropped(left[0], space)
		if err == nil {
			left = left[1:]
		}
		return cost, len(left) == 0, err
	}
}

// dropped lists the numbers that were erased and not swept yet.
func (d *database) dropped() (numbers []keyed, err error) {
	v := &view{db: d, r: d.DB}
	prefix := v.kind(kindDropped)
	for ok := v.seek(prefix, prefix); ok; ok = v.next(prefix) {
		numbers = append(numbers, keyed(lastSeqOf(v.point.Key())))
	}
	return numbers, v.close()
}

func (d *database) sweepDropped(k keyed, space int64) (cost int64, err error) {
	lower, upper := k.all()
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(lower, upper))
	if err != nil {
		return 0, d.explain(err)
	}
	tables := slices.Concat(levels...)
	for _, t := range tables {
		if bytes.Compare(t.Smallest.UserKey, lower) < 0 || bytes.Compare(t.Largest.UserKey, upper) > 0 {
			cost += int64(t.Size) // It has the keys of other engines, which must be copied.
		}
	}
	if cost > space {
		return 0, storage.ErrSweepSpace
	}
	if len(tables) > 0 {
		if err := d.deleteAll(k); err != nil { // The first tombstone may share a table with what it deletes.
			return 0, err
		}
		if err := d.flush(); err != nil {
			return 0, err
		}
		if err := d.compact(lower, upper); err != nil {
			return cost, err
		}
	}
	b := d.NewBatch()
	defer b.Close()
	if err := b.Delete(keyed(0).seq(kindDropped, uint64(k)), nil); err != nil {
		return cost, err
	}
	return cost, d.apply(b)
}
