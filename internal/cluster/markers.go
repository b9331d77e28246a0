package cluster

import (
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// A bucket is compacted compactPasses times per api.MetadataCompactAfter, and at least every compactEveryMax.
	compactPasses   = 20
	compactEveryMax = time.Minute

	// compactRoundMax is the approximate limit on the markers that one round of a compaction examines.
	compactRoundMax = 4096

	// markerPause leaves time for clients between two steps of a compaction or of indexing.
	markerPause = time.Millisecond
)

// markerWork is the background work on a bucket's delete markers.
type markerWork struct {
	indexing, compacting atomic.Bool
	sweeping             atomic.Bool // see sweepLocks
	passed               time.Time   // the start of the last compaction; owned by the maintenance loop
}

// KeyCounts returns the number of live and deleted keys in the local replica of a bucket, or nil if that is unknown.
func (s *Stream) KeyCounts() *api.KeyCounts {
	m := s.Machine()
	if m == nil || !kv.IsBucket(s.Name()) {
		return nil
	}
	s.indexMarkers()
	return m.KeyCounts()
}

// indexMarkers starts to read a bucket's stored markers in the background, unless they are known.
func (s *Stream) indexMarkers() {
	m := s.Machine()
	if m == nil || !kv.IsBucket(s.Name()) || m.MarkersIndexed() || s.c.Ctx.Err() != nil || !s.markers.indexing.CompareAndSwap(false, true) {
		return
	}
	s.c.Go(func() {
		defer s.markers.indexing.Store(false)
		for done := false; !done && loop.Sleep(s.c.Ctx, markerPause); {
			if s.markerStep(func(m *stream.Stream) (err error) { done, err = m.IndexMarkers(); return err }) != nil {
				return // The replica was closed, or maintenance will report its damage.
			}
		}
	})
}

// markerStep runs one bounded read of the local replica. A server runs one step at a time, however many buckets it has.
func (s *Stream) markerStep(step func(*stream.Stream) error) error {
	s.maint.Lock()
	defer s.maint.Unlock()
	s.c.upkeep.markerTurn.Lock()
	defer s.c.upkeep.markerTurn.Unlock()
	m, l := s.Machine(), s.local.Load()
	if m == nil || l == nil || l.closed || s.c.Ctx.Err() != nil {
		return ErrNoReplica
	}
	return step(m)
}

// compactMarkers starts a compaction if this server leads a bucket with api.MetadataCompactAfter, and one is due.
func (s *Stream) compactMarkers(now time.Time) {
	age, m := s.Config().CompactAfter(), s.Machine()
	if age == 0 || m == nil || now.Sub(s.markers.passed) < min(age/compactPasses, compactEveryMax) || !s.leads() ||
		!s.markers.compacting.CompareAndSwap(false, true) {
		return
	}
	s.markers.passed = now
	s.c.Go(func() {
		defer s.markers.compacting.Store(false)
		defer env{s.c}.TurnEnd()
		// After a failure, the next pass starts over.
		pass := stream.Compaction{Mode: stream.CompactBySetting, Left: api.RevisionRange{From: 1, To: m.State().LastSeq}}
		for last := pass.Left.To; !pass.Done() && s.leads() && loop.Sleep(s.c.Ctx, markerPause); {
			// One batch per round trip would fall behind writers that pipeline, so a round grows with their writes.
			written := m.State().LastSeq - last
			last += written
			batch := stream.StepSizesOf(s.Config()).Compacted
			if !s.compactRound(&pass, 1+int(min(written+written/4, compactRoundMax-1))/batch) {
				return
			}
		}
	})
}

// compactRound commits up to n batches of a pass concurrently, and reports whether all succeeded.
func (s *Stream) compactRound(pass *stream.Compaction, n int) bool {
	var commands [][]byte
	if s.markerStep(func(m *stream.Stream) error {
		for ; n > 0 && !pass.Done(); n-- {
			if command, err := pass.Next(m, s.LogTime()); err != nil {
				return err
			} else if command != nil {
				commands = append(commands, command)
			}
		}
		return nil
	}) != nil {
		return false
	}
	results := make([]*stream.Result, len(commands))
	var commits sync.WaitGroup
	for i, command := range commands {
		commits.Go(func() { results[i], _ = s.commit(command) }) // A failure has no result.
	}
	commits.Wait()
	for _, r := range slices.Backward(results) { // The first unfinished batch decides where the pass continues.
		if r == nil || r.Err != nil {
			return false
		}
		pass.Applied(r)
	}
	return true
}
