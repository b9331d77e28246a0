package backup

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// point is the time to which one stream is restored, with the segment (a full copy and its increments) that covers it.
type point struct {
	name    string
	backup  string
	segment *segment
	cutoff  time.Time // zero: the end of the segment
	asOf    time.Time
	listed  time.Time // see head.copyTime
	upTo    uint64    // the last revision to include, of several with the time cutoff; 0: all
	before  uint64    // the first revision to exclude, whatever its time; 0: none
	earlier []EarlierHistory

	// horizon is the earliest time to which any stream of the same restore is restored, or zero. Consumers must not be
	// restored to a later time, because their workers' results may be in that stream.
	horizon time.Time
}

// moment returns the time that selects the point. A one-time backup copies its streams one after another, and is
// selected by the time of the last.
func (p *point) moment() time.Time { return later(p.asOf, p.listed) }

// copyTime returns the time that list shows for a one-time backup, and the zero time for a continuous one.
func (h *head) copyTime() time.Time {
	if h.Follow {
		return time.Time{}
	}
	return h.To
}

// includes reports whether a change at a log time precedes the point.
func (p *point) includes(nanos int64) bool { return p.cutoff.IsZero() || nanos <= p.cutoff.UnixNano() }

// reaches reports whether a revision, or a removal directly after it, can precede the point.
func (p *point) reaches(revision uint64) bool { return p.before == 0 || revision < p.before }

// files returns the data files that must be read, in order, to restore the stream to p.
func (p *point) files() (files []*file) {
	if p.segment.Full != nil {
		files = append(files, p.segment.Full)
	}
	for _, c := range p.segment.changes {
		// A file from a later checkpoint is still needed if its first change precedes the point.
		if p.includes(c.checkpoint.UnixNano()) || !c.FirstTime.IsZero() && p.includes(c.FirstTime.UnixNano()) {
			files = append(files, c.file)
		}
	}
	return files
}

// consumersAt returns the file with the consumers of the last checkpoint at or before t, or of the last one of all if t
// is zero. It returns nil if the segment begins later.
func (s *segment) consumersAt(t time.Time) *file {
	for _, c := range slices.Backward(s.changes) {
		if t.IsZero() || !c.checkpoint.After(t) {
			return c.file
		}
	}
	if t.IsZero() || !s.checkpoint.After(t) {
		return s.Full
	}
	return nil
}

// state describes a stream at a restore point: its revisions and consumers, but not the message contents.
type state struct {
	model           *model // nil: all messages of the full copy
	consumers       []*archive.Consumer
	rewound         bool // some consumers were moved back to the horizon
	last            uint64
	lastTime        int64 // 0 if unknown
	sources         sourceReplay
	policy          policy
	messages, bytes uint64 // to restore; with a model, they are set by revisions

	blanks  map[uint64]bool // revisions in the model whose values are erased
	unknown uint64          // the number of other erased messages that may have existed at the point
}

// replay reads and verifies the data files of a restore point. If there are incremental files, or if needModel is set,
// it also builds a model, which computes the revisions that the stream still stored at that point.
func (s *Store) replay(ctx context.Context, p *point, needModel bool) (*state, error) {
	st, seg, files := &state{blanks: map[uint64]bool{}}, p.segment, p.files()
	st.sources.positions = sourcePositions{}
	if needModel || seg.Full == nil || len(files) > 1 {
		st.model = newModel(&seg.Config)
		if !needModel && seg.Config.SubjectDeleteMarkerTTL > 0 {
			st.model.unmarked = map[uint64]entry{}
		}
	}
	latest := cmp.Or(seg.consumersAt(p.cutoff), seg.Full)
	safe := latest
	if !p.horizon.IsZero() && p.horizon.Before(p.asOf) {
		safe = seg.consumersAt(p.horizon)
	}
	positions := map[string]archive.ConsumerState{}
	for _, f := range files {
		v := &visitor{consumer: func(c *archive.Consumer) {
			if f == latest {
				st.consumers = append(st.consumers, c)
			}
			if f == safe {
				positions[c.Config.Durable] = c.State
			}
		}}
		if f.KeyEndFrom != 0 { // A 0.9 follower records no policy, and may have taken over from a newer one.
			st.policy = f.policy
		}
		if st.model != nil {
			st.model.policy = st.policy
		}
		finish := func() {}
		if f == seg.Full {
			v.message = st.loadFull(f)
		} else {
			v.message, finish = st.applyIncrement(p, f)
		}
		if err := s.readFile(ctx, f, p.name, v); err != nil {
			return nil, err
		}
		finish()
		st.sources.finish(f, st.last == f.Last)
	}
	for _, c := range st.consumers {
		if was := positions[c.Config.Durable]; safe != latest {
			st.rewound = st.rewound || was.AckFloor.Stream < c.State.AckFloor.Stream
			c.State = was
		}
	}
	return st, nil
}

// loadFull returns the visitor for the messages of a full copy.
func (st *state) loadFull(f *file) func(*storage.Message) error {
	st.last = f.Last
	if st.model == nil {
		return func(m *storage.Message) error {
			st.messages, st.bytes = st.messages+1, st.bytes+m.Size()
			return nil
		}
	}
	st.model.entries = make([]entry, 0, min(f.Messages+f.Messages/2+128, 1<<24))
	return func(m *storage.Message) error {
		st.model.load(m)
		if m.Seq == f.Last {
			st.lastTime = m.Time
		}
		return nil
	}
}

// applyIncrement returns the visitor that applies the messages and removals of a file that precede the point, in their
// original order. The caller must call finish after the last message.
func (st *state) applyIncrement(p *point, f *file) (visit func(*storage.Message) error, finish func()) {
	removals, erasures, next := f.Removals, f.Erased, f.After+1
	// skipTo applies the erasures and removals that precede revision seq.
	skipTo := func(seq uint64) {
		for ; len(erasures) > 0 && erasures[0].Seqs.First() <= min(next, seq); erasures = erasures[1:] {
			e := erasures[0]
			if e.Until == 0 {
				st.blanks[e.Seqs.First()] = true
				continue
			}
			next = e.Seqs.Last() + 1
			if p.includes(e.Until) {
				st.last, st.lastTime = e.Seqs.Last(), 0
			} else if e.Seqs.First() == st.last+1 {
				st.unknown += e.Seqs.Last() + 1 - e.Seqs.First()
			}
		}
		for ; len(removals) > 0 && removals[0].After < seq; removals = removals[1:] {
			r := &removals[0]
			evicted := st.policy.Allowance && p.segment.Config.Discard == api.DiscardOld // It may be the effect of revision upTo.
			if p.includes(r.Time) && p.reaches(r.After) && (p.upTo == 0 || r.After < p.upTo || r.After == p.upTo && evicted) {
				st.model.purge(r)
			}
		}
	}
	visit = func(m *storage.Message) error {
		skipTo(m.Seq)
		if m.Seq != next {
			return damaged(f.Name, "invalid: revision %d does not continue revision %d", m.Seq, next-1)
		}
		next++
		if p.includes(m.Time) && p.reaches(m.Seq) && (p.upTo == 0 || m.Seq <= p.upTo) {
			st.model.apply(m)
			if len(p.segment.Config.Sources) > 0 {
				st.sources.copied(f, m)
			}
			st.last, st.lastTime = m.Seq, m.Time
		}
		return nil
	}
	return visit, func() { skipTo(f.Last + 1) }
}

// revisions returns the revisions to restore, and the number of messages that are left out because they are erased.
func (st *state) revisions(at time.Time) (seqs []uint64, erased uint64) {
	st.model.settle(at.UnixNano())
	erased = st.model.dropBlanks(st.blanks)
	seqs, st.bytes = st.model.revisions(), st.model.bytes
	// The restored stream expires these immediately, and writes their markers. Without those, a source would keep the keys.
	for _, e := range st.model.unmarked {
		if !st.blanks[e.seq] {
			seqs, st.bytes = append(seqs, e.seq), st.bytes+uint64(e.size)
		}
	}
	slices.Sort(seqs)
	st.messages = uint64(len(seqs))
	return seqs, erased + st.unknown
}
