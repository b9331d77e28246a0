package filelog

import (
	"cmp"
	"encoding/binary"
	"fmt"
	"math"
	"slices"

	"github.com/cleatkv/cleat/internal/storage"
)

const (
	// sweepRoundsMax bounds the attempts to empty a block. One may fail because a value is deleted while it moves.
	sweepRoundsMax = 4

	// With this much space beyond its copy, a sweep does not first wait for the readers that it will have to wait for anyway.
	sweepSpaceAmple = 4 << 30
)

var _ storage.Sweeper = (*Engine)(nil)

// sweep compacts every block that has garbage, and then rewrites the index file, which has the retained values that are
// not in pages. It only chooses the blocks: compaction moves their records, and a checkpoint deletes their files.
type sweep struct {
	e    *Engine
	next func(space int64) (read int64, err error) // nil at the end

	lapping bool   // a lap must end before next runs
	laps    uint64 // pager.laps when that lap began

	last   uint32   // later files cannot have data that was removed before the sweep
	blocks []*block // those to empty
	at     int      // in blocks
	c      *compaction
	rounds int

	earlier func() error     // the oldest reader from before the sweep
	copied  map[*block]int64 // the live bytes of each block that it has begun to copy, until the file is deleted
	unsaved bool             // it has copied records since its last checkpoint

	resume   []byte
	reported int64 // dir.rewritten after the last step; -1 unless that succeeded
}

// BeginSweep implements storage.Sweeper.
func (e *Engine) BeginSweep(o storage.SweepOptions) storage.SweepStep {
	s := &sweep{e: e, last: math.MaxUint32, earlier: e.readers.Barrier(), copied: make(map[*block]int64), reported: -1}
	s.next = s.settle
	if o.ReplacedOnly {
		s.last, s.next = e.dir.last.Load(), s.awaitReaders
	} else if len(o.Resume) == 4 {
		s.last, s.resume = binary.BigEndian.Uint32(o.Resume), o.Resume
	}
	return s.step
}

func (s *sweep) step(space int64) (p storage.SweepProgress, err error) {
	e := s.e
	e.work.Lock()
	defer e.work.Unlock()
	if e.closed.Load() {
		return p, errClosed
	}
	if s.reported < 0 { // Otherwise the checkpoints between two steps count too, because they save what has moved.
		s.reported = e.dir.rewritten.Load()
	}
	err = e.dir.failed()
	for err == nil && s.next != nil && p.Read < e.tuning.compactBytes/16 {
		run := s.next
		if s.lapping {
			run = s.spill
		}
		var n int64
		n, err = run(space - (e.dir.rewritten.Load() - s.reported))
		p.Read += n
	}
	rewritten := e.dir.rewritten.Load()
	p.Written, p.Held, p.Resume, p.Done = rewritten-s.reported, s.held(), s.resume, s.next == nil
	s.reported = rewritten
	if err != nil {
		s.reported = -1
	}
	return p, e.noted(err)
}

// held returns the bytes that are on disk twice.
func (s *sweep) held() (bytes int64) {
	for b, live := range s.copied { // order: a sum
		if b.users.Load() == 0 {
			delete(s.copied, b)
		} else {
			bytes += live
		}
	}
	return bytes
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
	e.dir.rewritten.Add(bytes)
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
	s.last, s.blocks = min(s.last, e.dir.last.Load()), nil
	for _, b := range e.View().blocks {
		if b.number <= s.last && max(b.size, fileBytes[b])-b.live > blockHeaderBytes {
			e.closeBlock(b)
			s.blocks = append(s.blocks, b)
		}
	}
	e.change.Unlock()
	if err := e.checkpoint(); err != nil { // Only durable blocks are compacted.
		return 0, err
	}
	s.next, s.resume = s.vacate, binary.BigEndian.AppendUint32(nil, s.last)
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
		if err := s.mayCopy(b, live, space); err != nil {
			return s.saveOr(err)
		}
		s.unsaved = true
		if s.c == nil {
			s.copied[b] = max(s.copied[b], live)
			s.c = &compaction{b: b, size: size, at: blockHeaderBytes, read: make([]byte, min(scanBytes, size))}
			b.evacuated = false
		}
		from := s.c.at
		if b.kind == messageBlock {
			done, err = e.compact(s.c)
		} else {
			err = e.evacuate(s.c)
			done = b.evacuated
			if b.kind == pageBlock { // Values are written by the next lap.
				e.dir.rewritten.Add(s.c.at - from)
			}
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

// mayCopy returns the reason for which the live bytes of a block cannot be copied now, or nil.
//
// A copy of a block that a reader keeps frees nothing until that reader ends, so the sweep first waits for the readers that
// it found. It cannot wait for later ones too, because they may overlap forever. It then copies if there is room.
func (s *sweep) mayCopy(b *block, live, space int64) error {
	reader := s.e.readers.Oldest()
	if s.c == nil && reader != nil && b.users.Load() > 1 {
		left := s.left()
		if !storage.CopyFits(left, s.held(), space) {
			return reader
		}
		if err := s.earlier(); err != nil && space-left < sweepSpaceAmple {
			return err
		}
	}
	switch {
	case 2*live <= space: // The server counts the copy twice until the next checkpoint.
		return nil
	case s.held() > s.copied[b]:
		return cmp.Or(reader, storage.ErrSweepSpace)
	}
	return storage.ErrSweepSpace
}

// left returns the bytes that the sweep has yet to copy.
func (s *sweep) left() (bytes int64) {
	s.e.change.Lock()
	defer s.e.change.Unlock()
	for _, b := range s.blocks[s.at:] {
		bytes += b.live
	}
	return bytes
}

// saveOr ends the step with a checkpoint if that may delete blocks, and otherwise with the given error.
func (s *sweep) saveOr(blocked error) (int64, error) {
	if !s.unsaved {
		return 0, blocked
	}
	s.unsaved = false
	return s.e.tuning.compactBytes / 16, s.e.checkpoint()
}

// saveIndex replaces the index file, and deletes the emptied blocks.
func (s *sweep) saveIndex(space int64) (cost int64, err error) {
	e := s.e
	if e.index != nil {
		v := e.View()
		cost = min(e.index.size, int64(v.State().Bytes)+v.AuxBytes())
	}
	if cost > space {
		return s.saveOr(storage.ErrSweepSpace)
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
		return 0, cmp.Or[error](s.e.readers.Oldest(), &storage.PinnedError{Engine: s.e.dir.name()}) // A single read is not listed.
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
