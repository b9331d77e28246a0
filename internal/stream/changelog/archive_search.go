package changelog

import (
	"errors"
	"math"
	"slices"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/search"
	"github.com/cleatkv/cleat/internal/subject"
)

// A watcher's changes can be found by scanning the window, which is fast if many revisions match, or through its keys,
// which is fast if few do. A search tries both in turns with growing budgets, so it costs a small multiple of the better
// one. That cost still grows with the bucket, so searches far back belong on a frozen view.
const (
	searchFirst    = 1024     // revisions that the first round scans
	searchGrowth   = 4        // from one round to the next
	searchBytesMax = 32 << 20 // of matching records; the search ends early after them
	seekCost       = 4        // of a lookup, in steps of a scan

	planMax  = 1024    // revisions that a Plan looks for at a time
	countMax = 1 << 16 // retained revisions that Count counts exactly
)

// finder is one search for the revisions that a watcher receives. They include expired values, unless
// Archive.Select omits those.
type finder struct {
	a       *Archive
	filters []string
	stored  bool // also find the messages in the engine
	want    int  // the search may end after that many

	found []uint64 // ascending; complete below next
	next  uint64
	bytes uint64
}

func (f *finder) satisfied() bool { return len(f.found) >= f.want || f.bytes >= searchBytesMax }

func (f *finder) run() {
	end := f.a.r.State().LastSeq + 1
	for step := uint64(searchFirst); f.next < end && !f.satisfied() && f.a.Err() == nil; step = min(step*searchGrowth, 1<<56) {
		before := len(f.found)
		f.scan(f.next + min(step, end-f.next))
		sparse := len(f.filters) > 0 && uint64(len(f.found)-before) < step/(2*seekCost)
		if sparse && f.next < end && !f.satisfied() && f.byKey(int64(min(step*searchGrowth, end-f.next))) {
			f.next = end
		}
	}
}

// scan examines the revisions below end, or fewer if that satisfies the search.
func (f *finder) scan(end uint64) {
	set := subject.NewSet(f.filters)
	f.a.records(f.next, func(rec *Record) bool {
		if rec.Seq < end && (len(f.filters) == 0 || set.Match(rec.Subject)) && !f.a.omits(rec) {
			f.found, f.bytes = append(f.found, rec.Seq), f.bytes+rec.bytes()
			if f.satisfied() {
				end = rec.Seq + 1
			}
		}
		return rec.Seq+1 < end
	})
	for n, from := 1, f.next; f.stored && from < end; n++ {
		seq, _, ok := f.a.r.NextSeq(f.filters, from)
		if !ok || seq >= end {
			break
		}
		f.found, from = append(f.found, seq), seq+1
		if n == f.want {
			end = from
		}
	}
	slices.Sort(f.found)
	n, _ := slices.BinarySearch(f.found, end)
	f.found, f.next = f.found[:n], end
}

// byKey finds all remaining revisions through the keys that have changed. It returns false, and finds nothing, if that
// exceeds the budget.
func (f *finder) byKey(budget int64) bool {
	var keys []string
	visit := func(subj string, st storage.SubjectState) bool {
		budget--
		if st.Last >= f.next {
			keys, budget = append(keys, subj), budget-3*seekCost
		}
		return budget >= 0
	}
	f.a.r.Subjects(f.filters, "", visit)
	w := search.Walk(f.filters, "", func() search.SubjectCursor { return &indexCursor{a: f.a, budget: &budget} })
	for w.Next() {
		visit(w.Key(), w.State())
	}
	found := f.found
	add := func(seq uint64) bool {
		if found, budget = append(found, seq), budget-2*seekCost; len(found) > countMax {
			budget = -1
		}
		return budget >= 0
	}
	slices.Sort(keys)
	for keys = slices.Compact(keys); len(keys) > 0 && budget >= 0; keys = keys[1:] {
		f.a.history(keys[0], math.MaxUint64, func(rec *Record) bool { return rec.Seq >= f.next && (f.a.omits(rec) || add(rec.Seq)) })
		if f.stored {
			f.a.r.SubjectSeqs(keys[0], f.next, add)
		}
	}
	if budget < 0 {
		return false
	}
	slices.Sort(found)
	f.found = found
	return true
}

// indexCursor is a search.SubjectCursor over the archive's key index. The state of a key has only its newest indexed
// revision. The cursor ends early once the budget is negative.
type indexCursor struct {
	a      *Archive
	budget *int64
	key    string
	newest uint64
}

func (c *indexCursor) Seek(subj string) (ok bool) {
	*c.budget -= seekCost
	if *c.budget < 0 {
		return false
	}
	c.a.r.AuxFrom(auxKey, auxKey+escape(subj), func(key string, _ []byte) bool {
		c.key, c.newest, ok = unescaper.Replace(key[len(auxKey):len(key)-9]), ^numberOf(key), true
		return false
	})
	return ok
}

func (c *indexCursor) Next() bool                  { return c.Seek(c.key + "\x00") }
func (c *indexCursor) Key() string                 { return c.key }
func (c *indexCursor) State() storage.SubjectState { return storage.SubjectState{Last: c.newest} }

// Count is like Log.Count, but reads the archive and the engine. Beyond countMax or searchBytesMax it overestimates:
// every remaining revision that has left the engine counts as a match.
func (a *Archive) Count(filters []string, from uint64) (n, first uint64, inside bool) {
	if from < a.Resume {
		return 0, 0, false
	}
	if n = a.r.Count(filters, from, false); n > 0 {
		first, _, _ = a.r.NextSeq(filters, from)
	}
	f := finder{a: a, filters: filters, want: countMax, next: from}
	f.run()
	if len(f.found) > 0 && (first == 0 || f.found[0] < first) {
		first = f.found[0]
	}
	if end := a.r.State().LastSeq + 1; f.next < end {
		n += end - f.next - a.r.Count(nil, f.next, false)
	}
	return n + uint64(len(f.found)), first, a.Err() == nil
}

// Next is Log.Next for the archive and the engine. Use a Plan to read more than one change.
func (a *Archive) Next(filters []string, from uint64) (m storage.Message, inside bool) {
	m, _, inside = new(Plan).Next(a, filters, from)
	return m, inside
}

// Plan holds the next revisions of one watcher, so that one search serves many deliveries. It stays valid while the
// bucket changes, because a revision never changes its key. The zero Plan is empty.
type Plan struct {
	seqs []uint64
	end  uint64 // the first revision that was not searched
}

// Next returns the first change at or above from, and whether another follows it; see Log.Next. All calls must have
// the same filters, and from must not decrease.
func (p *Plan) Next(a *Archive, filters []string, from uint64) (m storage.Message, more, inside bool) {
	if from < a.Resume {
		return m, false, false
	}
	passed, _ := slices.BinarySearch(p.seqs, from)
	p.seqs, p.end = p.seqs[passed:], max(p.end, from)
	m = p.load(a, filters, 0)
	more = m.Seq != 0 && p.load(a, filters, 1).Seq != 0
	return m, more, a.Err() == nil
}

// load returns the change at index i, or the zero Message at the end of the bucket. It extends the plan as needed, and
// drops the revisions that were erased since they were found.
func (p *Plan) load(a *Archive, filters []string, i int) storage.Message {
	for a.Err() == nil {
		if i == len(p.seqs) {
			f := finder{a: a, filters: filters, stored: true, want: planMax, next: p.end}
			f.run()
			p.seqs, p.end = append(p.seqs, f.found...), f.next
			if i == len(p.seqs) {
				break
			}
		}
		if m, ok := a.change(p.seqs[i]); ok {
			return m
		}
		p.seqs[i], p.seqs = p.seqs[0], p.seqs[1:] // i is 0 or 1.
	}
	return storage.Message{}
}

// change loads a revision from the engine or the archive. ok is false if its value is erased.
func (a *Archive) change(seq uint64) (m storage.Message, ok bool) {
	m, err := a.r.Load(seq)
	if !errors.Is(err, storage.ErrNotFound) {
		a.fail(err)
		return m, err == nil
	}
	a.records(seq, func(rec *Record) bool {
		m, ok = rec.Message, rec.Seq == seq && !rec.Is(Erased)
		return false
	})
	return m, ok
}
