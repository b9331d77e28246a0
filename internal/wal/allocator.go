package wal

import (
	"cmp"
	"fmt"
	"sync"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// allocator creates, seals and deletes segments. Once the log is open, no other code changes the directory. Its jobs
// run one at a time and in order on one goroutine. In a stepped log, they run at the end of the step that queued them.
type allocator struct {
	l *Log

	sync.Mutex
	work      sync.Cond // there are jobs, or closed is set
	jobs      []func() error
	postponed []func() error // jobs that found the disk full
	closed    bool
	stopped   chan struct{}
}

// later hands a job to the allocator. A job that finds the disk full is repeated later, and any other error stops the
// log.
func (a *allocator) later(job func() error) {
	a.Lock()
	a.jobs = append(a.jobs, job)
	a.work.Signal()
	a.Unlock()
}

func (a *allocator) runJobs(jobs []func() error) {
	for _, job := range jobs {
		if a.l.Err() != nil {
			a.l.files.attempted() // The log has failed, so release a writer that is waiting for a segment.
			return
		}
		if err := job(); vfs.IsNoSpaceError(err) {
			a.Lock()
			a.postponed = append(a.postponed, job)
			a.Unlock()
		} else if err != nil {
			_ = a.l.fail(err)
		}
	}
}

// retryPostponed queues the jobs that found the disk full. If the log closes first, recovery does their work.
func (a *allocator) retryPostponed() {
	a.Lock()
	defer a.Unlock()
	if len(a.postponed) > 0 {
		a.jobs, a.postponed = append(a.jobs, a.postponed...), nil
		a.work.Signal()
	}
}

// runPending runs the jobs of a stepped log.
func (a *allocator) runPending() {
	for len(a.jobs) > 0 {
		jobs := a.jobs
		a.jobs = nil
		a.runJobs(jobs)
	}
}

func (a *allocator) stop() {
	if a.l.o.Stepped {
		a.runPending()
		return
	}
	a.Lock()
	a.closed = true
	a.work.Signal()
	a.Unlock()
	<-a.stopped
}

// segmentSize is the size of the segment that follows one of size previous.
func (a *allocator) segmentSize(previous int64) int64 {
	most := a.l.o.SegmentBytes
	if du, ok := durable.Usage(a.l.o.FS, a.l.o.Dir); ok {
		most = a.l.segmentBytesOn(du.TotalBytes)
	}
	return min(most, max(2*previous, segmentBytesFirst)) / sectorSize * sectorSize
}

// segmentBytesOn returns the maximum segment size for a disk of the given size.
func (l *Log) segmentBytesOn(diskBytes uint64) int64 {
	return min(l.o.SegmentBytes, max(int64(diskBytes/segmentShare), segmentBytesLeast))
}

// createFitting creates a segment of that size, or on a disk without room for it of the largest
// half, quarter and so on that fits, but not below least.
func (a *allocator) createFitting(number uint64, size, least int64) (*segment, error) {
	for {
		s, err := a.l.createSegment(number, size)
		if half := size / 2 / sectorSize * sectorSize; vfs.IsNoSpaceError(err) && half >= least {
			size = half
			continue
		}
		return s, err
	}
}

// prepare requests the successor of the active segment, unless it is ready or requested already.
func (a *allocator) prepare() {
	f := &a.l.files
	f.Lock()
	defer f.Unlock()
	a.request()
}

// prepareAfter is prepare for an active segment that ends early, after used bytes. A quiet log then gets a small successor,
// because the next roll would waste most of a large one too.
func (a *allocator) prepareAfter(used int64) {
	f := &a.l.files
	f.Lock()
	defer f.Unlock()
	if !f.making && !f.spareFits() {
		f.endsAt = used
	}
	a.request()
}

// request is prepare for a caller that holds l.files.
func (a *allocator) request() {
	if f := &a.l.files; !f.making && !f.spareFits() {
		f.making = true
		a.later(a.createSpare)
	}
}

// createSpare creates the segment that will follow the active one. If a spare exists but is too small for the waiting
// batch, it is replaced. The active segment cannot change meanwhile, because the writer switches only by taking the
// spare. A full disk is not an error here, because the writer can still use the rest of its segment; see NoSpace.
func (a *allocator) createSpare() error {
	f := &a.l.files
	f.Lock()
	active, small, least := f.active, f.spare, int64(f.wanted+2)*sectorSize
	previous := cmp.Or(f.endsAt, active.size)
	f.spare, f.endsAt = nil, 0
	f.Unlock()
	var spare *segment
	var err error
	if small != nil {
		_ = small.f.Close()
		err = a.removeSegment(small.number)
	}
	if err == nil {
		spare, err = a.createFitting(active.number+1, max(a.segmentSize(previous), least), max(least, segmentBytesLeast))
	}
	if err != nil && !vfs.IsNoSpaceError(err) {
		_ = a.l.fail(err) // Fail the log before the writer wakes up.
		err = nil
	}
	f.Lock()
	f.spare, f.noRoom = spare, err
	f.Unlock()
	f.attempted()
	return nil
}

// successor makes the next segment the active one and returns it. The segment has room for a batch of this many
// sectors. Only the writer calls it.
func (a *allocator) successor(sectors int) (*segment, error) {
	f := &a.l.files
	for tried := false; ; tried = true {
		if err := a.l.Err(); err != nil {
			return nil, err
		}
		f.Lock()
		f.wanted = sectors
		switch s := f.spare; {
		case !f.making && f.spareFits():
			f.active, f.spare, f.wanted = s, nil, 0
			f.open[s.number] = s
			f.Unlock()
			return s, nil
		case tried && f.noRoom != nil:
			defer f.Unlock()
			return nil, f.noRoom
		}
		if planted.SegmentRaced.On() && !f.making && f.spare == nil {
			f.Unlock()
			_ = a.createSpare()
			continue
		}
		a.request()
		for f.making && !a.l.o.Stepped {
			f.made.Wait()
		}
		f.Unlock()
		if a.l.o.Stepped {
			a.runPending()
		}
	}
}

// seal writes the footer of a full segment and its index file.
func (a *allocator) seal(s *segment, at uint32, footer []byte) {
	a.later(func() error {
		if a.released(s) {
			return nil
		}
		s.stamp.seal(footer, at, true)
		if _, err := s.f.WriteAt(footer, int64(at)*sectorSize); err != nil {
			return fmt.Errorf("seal %s: %w", segmentName(s.number), err)
		}
		if err := s.f.SyncData(); err != nil {
			return fmt.Errorf("seal %s: %w", segmentName(s.number), notSpace(err))
		}
		a.l.files.Lock()
		s.sealed = true
		a.l.files.Unlock()
		// The index is a second chance for the day when the segment is gone; a full disk is
		// no reason to stop for it.
		if err := a.writeIndex(s.number, footer); err != nil && !vfs.IsNoSpaceError(err) {
			return err
		}
		return nil
	})
}

func (a *allocator) released(s *segment) bool {
	a.l.files.Lock()
	defer a.l.files.Unlock()
	return a.l.files.open[s.number] != s
}

// release deletes the segments below first. A batch on disk says that they are not needed.
func (a *allocator) release(first uint64) {
	var left []uint64 // kept if the job is repeated
	a.later(func() error {
		for left = append(left, a.l.files.takeBelow(first)...); len(left) > 0; left = left[1:] {
			if err := a.removeSegment(left[0]); err != nil {
				return err
			}
		}
		a.l.files.Lock()
		full := a.l.files.noRoom != nil
		a.l.files.Unlock()
		if full {
			a.l.signal() // The writer may be waiting for room.
		}
		return nil
	})
}

// removeSegment deletes a segment and its index, oldest knowledge last: a segment without an
// index is fine, an index without a segment below the first needed one as well.
func (a *allocator) removeSegment(number uint64) error {
	for _, name := range []string{segmentName(number), indexName(number)} {
		if err := a.l.o.FS.Remove(a.l.path(name)); err != nil && !isNotExist(err) {
			return fmt.Errorf("delete %s: %w", name, err)
		}
	}
	return nil
}
