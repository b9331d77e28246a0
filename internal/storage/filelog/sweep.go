package filelog

import (
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/storage"
)

// sweepRoundsMax bounds the attempts to empty a block. One may fail because a value is deleted while it moves.
const sweepRoundsMax = 4

var _ storage.Sweeper = (*Engine)(nil)

// sweep compacts every block that has garbage, and then rewrites the index file, which has the retained values that are
// not in pages. It only chooses the blocks: compaction moves their records, and a checkpoint deletes their files.
type sweep struct {
	e    *Engine
	next func(space int64) (cost int64, err error) // nil at the end

	lapping bool   // a lap must end before next runs
	laps    uint64 // pager.laps when that lap began

	last   uint32   // later files cannot have removed data
	blocks []*block // those to empty
	at     int      // in blocks
	c      *compaction
	rounds int
}

// BeginSweep implements storage.Sweeper.
func (e *Engine) BeginSweep() storage.SweepStep {
	s := &sweep{e: e}
	s.next = s.settle
	return s.step
}

func (s *sweep) step(space int64) (cost int64, done bool, err error) {
	e := s.e
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return 0, false, errClosed
	}
	err = e.dir.failed()
	for err == nil && s.next != nil && cost < e.tuning.compactBytes/16 {
		run := s.next
		if s.lapping {
			run = s.spill
		}
		var n int64
		n, err = run(space - cost)
		cost += n
	}
	return cost, s.next == nil, e.noted(err)
}

// settle starts to turn the retained values that were replaced or deleted into garbage.
func (s *sweep) settle(int64) (int64, error) {
	if err := s.e.checkpoint(); err != nil { // It empties the journal.
		return 0, err
	}
	s.beginLap()
	s.next = s.choose
	return 0, nil
}

func (s *sweep) beginLap() {
	e := s.e
	e.change.Lock()
	defer e.change.Unlock()
	s.lapping, s.laps = e.View().hasPages(), e.pager.laps
	e.pager.cursor, e.pager.lapBytes = "", 0
}

// spill continues the lap. Commits move the same cursor, and may be the ones to complete it.
func (s *sweep) spill(space int64) (int64, error) {
	e := s.e
	e.change.Lock()
	s.lapping = e.pager.laps == s.laps && e.View().hasPages()
	e.change.Unlock()
	if !s.lapping {
		return 0, nil
	}
	if space < 2*spillBytes {
		return 0, storage.ErrSweepSpace
	}
	bytes, lapped, err := e.spillNext()
	if !lapped {
		bytes = max(bytes, spillBytes) // The pages filled the spill.
	}
	return bytes, err
}

// choose lists and closes the blocks that have garbage.
func (s *sweep) choose(int64) (int64, error) {
	e := s.e
	fileBytes := make(map[*block]int64) // After a crash, a file may have records beyond the end of its block.
	for _, b := range e.View().blocks {
		info, err := e.dir.fs.Stat(b.path())
		if err == nil {
			fileBytes[b] = info.Size()
		} else if !isNotExist(err) {
			return 0, fmt.Errorf("storage: stat %s: %w", b.path(), err)
		}
	}
	e.change.Lock()
	s.last, s.blocks = e.dir.last.Load(), nil
	for _, b := range e.View().blocks {
		if max(b.size, fileBytes[b])-b.live > blockHeaderBytes {
			e.closeBlock(b)
			s.blocks = append(s.blocks, b)
		}
	}
	e.change.Unlock()
	if err := e.checkpoint(); err != nil { // Only durable blocks are compacted.
		return 0, err
	}
	s.next = s.vacate
	return 0, nil
}

// vacate moves the next live records out of the listed blocks.
func (s *sweep) vacate(space int64) (cost int64, err error) {
	e := s.e
	if s.at == len(s.blocks) {
		s.next = s.saveIndex
		return 0, nil
	}
	b := s.blocks[s.at]
	e.change.Lock()
	present, size, live := e.View().block(b.number) == b, b.size, b.live
	e.change.Unlock()
	done := !present || live == 0
	if !done {
		if live > space {
			return 0, storage.ErrSweepSpace
		}
		if s.c == nil {
			s.c = &compaction{b: b, size: size, at: blockHeaderBytes, read: make([]byte, min(scanBytes, size))}
			b.evacuated = false
		}
		from := s.c.at
		if b.kind == messageBlock {
			done, err = e.compact(s.c)
		} else {
			err = e.evacuate(s.c)
			done = b.evacuated
		}
		cost = s.c.at - from
	}
	if done && err == nil {
		s.at, s.c = s.at+1, nil
		if b.kind == valueBlock && live > 0 {
			s.beginLap() // Until then, the pages refer to the old block.
		}
	}
	return cost, err
}

// saveIndex replaces the index file, and deletes the emptied blocks.
func (s *sweep) saveIndex(space int64) (cost int64, err error) {
	e := s.e
	if e.index != nil {
		v := e.View()
		cost = min(e.index.size, int64(v.State().Bytes)+v.AuxBytes())
	}
	if cost > space {
		return 0, storage.ErrSweepSpace
	}
	e.renew = true
	if err := e.checkpoint(); err != nil {
		return 0, err
	}
	v := e.View()
	s.blocks, s.at = slices.DeleteFunc(s.blocks, func(b *block) bool { return v.block(b.number) != b }), 0
	if len(s.blocks) == 0 {
		s.next = s.awaitReaders
		return cost, nil
	}
	s.next, s.rounds = s.vacate, s.rounds+1
	s.beginLap()
	if s.rounds >= sweepRoundsMax {
		return cost, fmt.Errorf("storage: cannot move all records out of %s", s.blocks[0].path())
	}
	return cost, nil
}

// awaitReaders ends the sweep once no frozen view keeps an old block on disk.
func (s *sweep) awaitReaders(int64) (int64, error) {
	if slices.ContainsFunc(s.e.lingering, func(b *block) bool { return b.number <= s.last && b.users.Load() > 0 }) {
		return 0, storage.ErrSweepPinned
	}
	s.next = nil
	return 0, nil
}

// doom gives up blocks. A file is deleted when its last reader is done. The caller holds e.work.
func (e *Engine) doom(blocks []*block) {
	for _, b := range blocks {
		b.doomed.Store(true)
		b.release()
	}
	e.lingering = slices.DeleteFunc(append(e.lingering, blocks...), func(b *block) bool { return b.users.Load() == 0 })
}

// closeBlock makes sure that nothing more is appended to a block. The caller holds e.work and e.change.
func (e *Engine) closeBlock(b *block) {
	switch b {
	case e.active:
		e.active = nil
	case e.moving:
		e.moving = nil
	case e.pager.active[b.kind]:
		e.pager.active[b.kind] = nil
	}
}
