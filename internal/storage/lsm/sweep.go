package lsm

import (
	"bytes"
	"cmp"
	"errors"
	"math"
	"slices"
	"strconv"
	"strings"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatkv/cleat/internal/storage"
)

// A compaction drops a value when it meets the newer version or the tombstone, unless an open snapshot can read the value.
// A sweep therefore waits for the older snapshots of all engines, and then compacts its keys through all levels. It ends when
// the replaced tables are deleted, which an iterator of any engine can delay.

// spanTablesMax bounds the tables of one level in a step of a sweep.
const spanTablesMax = 4

var _, _ storage.Sweeper = (*Engine)(nil), (*Store)(nil)

// sweep is the sweep of an engine or of the store.
type sweep struct {
	d    *database
	next func(space int64) error // nil at the end

	earlier func() error // the oldest snapshot that may read what the current stage removes

	// Only for an engine's keys.
	e           *Engine
	k           keyed
	applied     storage.Applied
	before      pebble.SeqNum
	from, upper []byte

	dropped  []keyed
	replaced []uint64 // the tables to be deleted
}

// BeginSweep implements storage.Sweeper. Each step covers the keys of about one table of the deepest level. The store's sweep
// follows, for the states that snapshots have replaced.
func (e *Engine) BeginSweep(o storage.SweepOptions) storage.SweepStep {
	s := &sweep{d: e.db, e: e, k: e.current.Load().keyed, applied: e.Applied(), before: e.db.nextSeqNum(), earlier: e.db.readers.Barrier()}
	s.from, s.upper = s.k.all()
	s.next = s.compactKeys
	if o.ReplacedOnly {
		s.next = s.collect
	} else if bytes.HasPrefix(o.Resume, s.from) {
		s.from = o.Resume
	}
	return func(space int64) (storage.SweepProgress, error) {
		e.work.Lock()
		defer e.work.Unlock()
		if e.closed.Load() {
			return storage.SweepProgress{}, errClosed
		}
		return s.step(space)
	}
}

// BeginSweep implements storage.Sweeper. Each step removes the bytes of one dropped engine, replaced state or discarded
// snapshot.
func (s *Store) BeginSweep(storage.SweepOptions) storage.SweepStep {
	w := &sweep{d: s.db}
	w.next = w.listDropped
	return w.step
}

func (s *sweep) step(space int64) (p storage.SweepProgress, err error) {
	before := s.d.written.Load()
	if s.next != nil {
		err = s.next(space)
	}
	p.Written, p.Resume, p.Done = s.d.written.Load()-before, s.from, s.next == nil
	if !p.Done {
		p.Held = s.d.heldBytes()
	}
	if errors.Is(err, storage.ErrSweepSpace) && p.Held > 0 {
		err = cmp.Or(s.d.readers.Oldest(), err)
	}
	return p, err
}

// compactKeys sweeps the next span of the engine's keys.
func (s *sweep) compactKeys(space int64) error {
	e, d := s.e, s.d
	if e.current.Load().keyed != s.k { // A snapshot has replaced the state.
		s.earlier, s.next = d.readers.Barrier(), s.collect
		return nil
	}
	if err := s.earlier(); err != nil {
		return err
	}
	if err := s.mayCopy(space); err != nil {
		return err
	}
	if err := e.checkpoint(s.applied); err != nil {
		return err
	}
	to, err := d.spanEnd(s.from, s.upper)
	if err == nil {
		err = e.sweepSpan(s.from, to, s.before, space)
	}
	switch {
	case err != nil:
		return err
	case bytes.Equal(to, s.upper):
		s.next = s.collect
	default:
		s.from = to
	}
	return nil
}

// mayCopy returns an error if a reader keeps the tables that are replaced, and the rest of the keys would not fit beside them.
func (s *sweep) mayCopy(space int64) error {
	held := s.d.heldBytes()
	if held == 0 {
		return nil
	}
	left, err := s.d.EstimateDiskUsage(s.from, s.upper)
	if err != nil || storage.CopyFits(int64(left), held, space) {
		return s.d.explain(err)
	}
	return s.d.readers.Oldest()
}

// collect drops the states that snapshots have replaced, once their readers have ended.
func (s *sweep) collect(space int64) error {
	if err := s.earlier(); err != nil {
		return err
	}
	if err := s.d.collect(); err != nil {
		return err
	}
	return s.listDropped(space)
}

func (s *sweep) listDropped(space int64) (err error) {
	if s.dropped, err = s.d.dropped(); err != nil {
		return err
	}
	s.earlier, s.next = s.d.readers.Barrier(), s.compactDropped
	if s.e == nil && len(s.dropped) == 0 {
		s.next = nil // No reader of the database need delay the sweep of a replica that was not in it.
		return nil
	}
	return s.compactDropped(space)
}

func (s *sweep) compactDropped(space int64) (err error) {
	if len(s.dropped) == 0 {
		if s.replaced, err = s.d.unusedTables(); err != nil {
			return err
		}
		s.next = s.awaitDeletion
		return s.awaitDeletion(space)
	}
	if err := s.earlier(); err != nil {
		return err
	}
	if err := s.d.sweepDropped(s.dropped[0], space); err != nil {
		return err
	}
	s.dropped = s.dropped[1:]
	return nil
}

// awaitDeletion ends the sweep once the tables that it has replaced are gone. Pebble deletes them in the background.
func (s *sweep) awaitDeletion(int64) error {
	unused, err := s.d.unusedTables()
	if err != nil {
		return err
	}
	s.replaced = slices.DeleteFunc(s.replaced, func(number uint64) bool { return !slices.Contains(unused, number) })
	switch {
	case len(s.replaced) == 0:
		s.next = nil
	case s.d.heldBytes() > 0:
		return s.d.readers.Oldest()
	}
	return nil
}

// heldBytes returns the size of the replaced tables that readers keep. It ignores single reads, which end by themselves.
func (d *database) heldBytes() int64 {
	if d.readers.Oldest() == nil {
		return 0
	}
	return int64(d.Metrics().Table.ZombieSize)
}

// unusedTables lists the table files that are not part of the database: they were replaced, or are still being written.
func (d *database) unusedTables() (numbers []uint64, err error) {
	levels, err := d.SSTables()
	if err != nil {
		return nil, d.explain(err)
	}
	live := make(map[uint64]bool)
	for _, t := range slices.Concat(levels...) {
		live[uint64(t.BackingSSTNum)] = true
	}
	names, err := d.fs.List(d.dir)
	for _, name := range names {
		digits, isTable := strings.CutSuffix(name, ".sst")
		if number, err := strconv.ParseUint(digits, 10, 64); isTable && err == nil && !live[number] {
			numbers = append(numbers, number)
		}
	}
	return numbers, d.explain(err)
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
	layers int      // a key can have a version in each
	pinned [][]byte // a key for each table in which a snapshot has kept dead versions
}

func (d *database) span(from, to []byte, before pebble.SeqNum) (s span, err error) {
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(from, to), pebble.WithProperties())
	for level, tables := range levels {
		tables = slices.DeleteFunc(tables, func(t pebble.SSTableInfo) bool { return t.SmallestSeqNum >= before })
		for i, t := range tables {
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

// checkSpace returns an error if the compaction of a range may take more than space bytes. Pebble compacts whole tables, so
// each level's tables can widen the range of the next one.
func (d *database) checkSpace(from, to []byte, space int64) error {
	levels, err := d.SSTables()
	if err != nil {
		return d.explain(err)
	}
	overlaps := func(t *pebble.SSTableInfo, lower, upper []byte) bool {
		return bytes.Compare(t.Largest.UserKey, lower) >= 0 && bytes.Compare(t.Smallest.UserKey, upper) <= 0
	}
	lower, upper := from, to
	for _, tables := range levels {
		nextLower, nextUpper := from, to
		for i := range tables {
			t := &tables[i]
			if overlaps(t, lower, upper) {
				space -= int64(t.Size)
			}
			if overlaps(t, from, to) {
				nextLower = slices.MinFunc([][]byte{nextLower, t.Smallest.UserKey}, bytes.Compare)
				nextUpper = slices.MaxFunc([][]byte{nextUpper, t.Largest.UserKey}, bytes.Compare)
			}
		}
		if len(tables) > 0 {
			lower, upper = nextLower, nextUpper
		}
	}
	if space < 0 {
		return storage.ErrSweepSpace
	}
	return nil
}

// sweepSpan removes the dead versions of the keys in [from, to), which must belong to the engine. The caller holds e.work.
func (e *Engine) sweepSpan(from, to []byte, before pebble.SeqNum, space int64) error {
	d := e.db
	s, err := d.span(from, to, before)
	if err != nil || (s.layers <= 1 && s.pinned == nil) {
		return err
	}
	if err := d.checkSpace(from, to, space); err != nil {
		return err
	}
	if err := d.compact(from, to); err != nil {
		return err
	}
	// A snapshot may have let a value and its replacement reach one table. Only a newer key makes Pebble rewrite that.
	if s, err = d.span(from, to, before); err != nil || s.pinned == nil {
		return err
	}
	for _, key := range s.pinned {
		if err := e.touch(key); err != nil {
			return err
		}
	}
	if err := d.flush(); err != nil {
		return err
	}
	return d.compact(from, to)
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

// dropped lists the numbers that were erased and not swept yet.
func (d *database) dropped() (numbers []keyed, err error) {
	v := &view{db: d, r: d.DB}
	prefix := v.kind(kindDropped)
	for ok := v.seek(prefix, prefix); ok; ok = v.next(prefix) {
		numbers = append(numbers, keyed(lastSeqOf(v.point.Key())))
	}
	return numbers, v.close()
}

func (d *database) sweepDropped(k keyed, space int64) error {
	lower, upper := k.all()
	levels, err := d.SSTables(pebble.WithKeyRangeFilter(lower, upper))
	if err != nil {
		return d.explain(err)
	}
	tables, cost := slices.Concat(levels...), int64(0)
	for _, t := range tables {
		if bytes.Compare(t.Smallest.UserKey, lower) < 0 || bytes.Compare(t.Largest.UserKey, upper) > 0 {
			cost += int64(t.Size) // It has the keys of other engines, which must be copied.
		}
	}
	if cost > space {
		return storage.ErrSweepSpace
	}
	if len(tables) > 0 {
		if err := d.deleteAll(k); err != nil { // The first tombstone may share a table with what it deletes.
			return err
		}
		if err := d.flush(); err != nil {
			return err
		}
		if err := d.compact(lower, upper); err != nil {
			return err
		}
	}
	b := d.NewBatch()
	defer b.Close()
	if err := b.Delete(keyed(0).seq(kindDropped, uint64(k)), nil); err != nil {
		return err
	}
	return d.apply(b)
}
