package wal

import (
	"cmp"
	"maps"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/planted"
)

// reclaimer finds out which segments nobody needs.
type reclaimer struct {
	l *Log

	// pins counts the groups that need segment pinned, the oldest one; look is set when none does any more.
	pinned atomic.Uint64
	pins   atomic.Int64
	look   atomic.Bool

	// behind is set while the pinned segment is so old that the groups which need it are relocated.
	behind atomic.Bool

	held atomic.Bool // no segment may go, see LossesRecorded
}

// segmentsPinned is how many segments a group may hold back before what it still needs of them is
// written again at the head of the log.
const segmentsPinned = 4

// segmentsRetained is how many segments a group that is too large to be relocated should hold back at most; see Stale.
const segmentsRetained = 16

// Stale returns the last index of the group that lies more than segmentsRetained segments behind the head of the log, or
// 0 if there is none. Such entries keep all later segments on disk, so their owner should compact them if it can.
func (l *Log) Stale(id GroupID) (index uint64) {
	g := l.group(id)
	if g == nil {
		return 0
	}
	l.files.Lock()
	head := l.files.synced.segment
	l.files.Unlock()
	g.mu.Lock()
	defer g.mu.Unlock()
	for _, r := range g.runs {
		if r.at.segment == 0 || r.at.segment+segmentsRetained >= head {
			break
		}
		index = r.last
	}
	return index
}

// oldest is the first segment that the group needs, 0 if it has none yet. A group in doubt needs all.
// The caller holds g.mu.
func (g *group) oldest(first uint64) uint64 {
	if g.doubt != nil {
		return first
	}
	n := g.rowSegment
	if planted.IdleGroupDropped.On() {
		n = 0
	}
	if len(g.runs) > 0 {
		if s := g.runs[0].at.segment; s != 0 && (n == 0 || s < n) {
			n = s
		}
	}
	return n
}

// unpinned is called after an update to g: if it does not need the oldest segment any more and was
// the last group that did, the writer shall look which segments can go. The caller holds g.mu.
func (r *reclaimer) unpinned(g *group) {
	if !g.pins || !g.removed && g.oldest(r.pinned.Load()) <= r.pinned.Load() {
		return
	}
	g.pins = false
	if r.pins.Add(-1) == 0 {
		r.look.Store(true)
	}
}

// compacted is called after a compaction of g. The group's last row may still pin an old segment, but the group may now be
// small enough to be relocated. That must not wait for the next full segment, because the log may be idle. The caller
// holds g.mu.
func (r *reclaimer) compacted(g *group) {
	if g.pins && r.behind.Load() {
		r.look.Store(true)
	}
}

// LossesRecorded tells the log that its owner has asked for the State of all its groups, and has recorded the losses. Until then
// a log that may have lost whole groups deletes no segment: the gap is the only evidence, and has to be found again after a restart.
func (l *Log) LossesRecorded() { l.reclaimer.held.Store(false) }

// reclaim finds out which segments nobody needs and submits what must be on disk before they are
// deleted: the start of each log that was compacted since the disk heard of it. Groups that hold back
// many segments are moved to the head of the log.
func (r *reclaimer) reclaim() {
	w := &r.l.w
	if w.firstSegment >= w.active.number || r.held.Load() {
		return
	}
	r.look.Store(false)
	if w.active.number-w.firstSegment > segmentsPinned {
		r.relocate(w.active.number - segmentsPinned)
	}
	q := &r.l.queue
	q.Lock()
	defer q.Unlock()
	if q.err != nil {
		return
	}
	groups := r.l.sorted()
	first := w.active.number
	for _, g := range groups {
		g.mu.Lock()
		if n := g.oldest(w.firstSegment); n != 0 {
			first = min(first, n)
		}
		g.mu.Unlock()
	}
	r.behind.Store(w.active.number-first > segmentsPinned)
	r.pin(groups, first)
	if first <= w.firstSegment {
		return
	}
	for _, g := range groups {
		g.mu.Lock()
		if g.dirty {
			q.ops = append(q.ops, g.stateOp())
		}
		g.mu.Unlock()
	}
	if len(q.ops) == 0 {
		q.ops = append(q.ops, op{}) // An empty batch, for its header.
	}
	q.subs = append(q.subs, submission{ops: q.base + len(q.ops), firstSegment: first})
}

// pin counts the groups that need the oldest segment.
func (r *reclaimer) pin(groups []*group, first uint64) {
	r.pinned.Store(first)
	pins := int64(0)
	for _, g := range groups {
		g.mu.Lock()
		if g.pins = g.oldest(first) == first; g.pins {
			pins++
		}
		g.mu.Unlock()
	}
	r.pins.Store(pins)
}

// stateOp is a row with the group's state as of the last update. The caller holds g.mu.
func (g *group) stateOp() op {
	g.dirty = false
	return op{g: g, hard: g.hard, start: g.start}
}

// relocate writes groups that need segments below limit again: a row like that of a reset with all
// that is left of the log. Groups with much left stay where they are; it is for their owner to compact
// them.
func (r *reclaimer) relocate(limit uint64) {
	left := uint64(r.l.o.SegmentBytes / 4)
	for _, g := range r.l.sorted() {
		g.mu.Lock()
		n := g.oldest(limit)
		candidate := n != 0 && n < limit && !g.damaged && !g.pending() && g.size() <= left
		lo, hi, version := g.start.Index+1, g.last+1, g.version
		g.mu.Unlock()
		if !candidate {
			continue
		}
		var entries []Entry
		if lo < hi {
			var err error
			entries, err = r.l.Entries(nil, g.id, lo, hi, left)
			if err != nil || uint64(len(entries)) != hi-lo {
				continue
			}
		}
		size := uint64(0)
		for i := range entries {
			size += uint64(len(entries[i].Data))
		}
		if size > left {
			continue
		}
		left -= size
		r.resubmit(g, entries, version)
	}
}

// size is about how many bytes of payloads the group's log has. The caller holds g.mu.
func (g *group) size() (n uint64) {
	for _, r := range g.runs {
		n += uint64(r.payloadLen)
	}
	return n
}

// pending reports whether an entry is on its way to the disk. The caller holds g.mu.
func (g *group) pending() bool {
	n := len(g.runs)
	return n > 0 && g.runs[n-1].at.segment == 0
}

// resubmit puts the whole log of g into the queue again, unless it changed since version.
func (r *reclaimer) resubmit(g *group, entries []Entry, version uint64) {
	q := &r.l.queue
	q.Lock()
	defer q.Unlock()
	g.mu.Lock()
	defer g.mu.Unlock()
	if q.err != nil || g.version != version || g.removed {
		return
	}
	first := len(q.ops)
	g.runs, g.tail, g.last = nil, nil, g.start.Index
	for rest := entries; len(rest) > 0; {
		n := sameTerm(rest)
		q.ops = append(q.ops, op{g: g, hard: g.hard, start: g.start, run: g.push(rest[:n]), entries: rest[:n]})
		rest = rest[n:]
	}
	if len(entries) == 0 {
		q.ops = append(q.ops, op{g: g, hard: g.hard, start: g.start})
	}
	q.ops[first].flags = rowReset
	g.dirty = false
	bytes := r.l.keepCached(g, entries)
	q.bytes += bytes
	q.subs = append(q.subs, submission{ops: q.base + len(q.ops), bytes: bytes})
}

func sortGroups(m map[GroupID]*group) []*group {
	return slices.SortedFunc(maps.Values(m), func(a, b *group) int { return cmp.Compare(a.id, b.id) })
}
