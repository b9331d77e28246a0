package changelog

import (
	"cmp"
	"sort"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Selector chooses the changes that one watcher receives.
type Selector struct {
	Filters []string // empty: every subject
	Since   uint64   // first revision stored after the watcher was created

	// See OmitExpired.
	omitBefore uint64
	expiries   uint32
}

// Selected reports whether a change that matches the filters was readable until its withdrawal.
func (s *Selector) Selected(w Withdrawal) bool {
	return s.sawPurged(w.PurgedBy) && !s.omits(w.Seq, w.Expiry)
}

// sawPurged reports whether the watcher may still receive a purged value. purgedBy is the revision of the purge marker,
// or 0 if the value was not purged. Only a watcher created before the purge may receive the value, and it receives the
// marker afterwards.
func (s *Selector) sawPurged(purgedBy uint64) bool { return purgedBy == 0 || purgedBy >= s.Since }

// Last returns the bucket's last revision that the log knows of.
func (l *Log) Last() uint64 { return l.last }

// Previous returns the revision that the key of revision seq had before it, or 0 if the key was absent. ok is false if
// the log does not have seq.
func (l *Log) Previous(seq uint64) (prev uint64, ok bool) {
	if _, e := l.entry(seq); e != nil {
		return e.prev, true
	}
	return 0, false
}

// Predecessor returns the newest message at or below upTo of the key of revision seq. It returns the zero Message if that
// is below from, was purged or does not exist. known is false if the log does not reach back far enough to tell.
func (l *Log) Predecessor(seq, from, upTo uint64) (m storage.Message, known bool) {
	for seq >= from {
		c, e := l.entry(seq)
		switch {
		case e == nil:
			return m, false
		case seq > upTo:
			seq = e.prev
		case l.readable(&Selector{Since: l.last + 1}, e):
			return c.message(e), true
		default:
			return m, true
		}
	}
	return m, true
}

// Floor returns the first revision of the window. It can rise at any time.
func (l *Log) Floor() uint64 { return l.floor(*l.chunks.Load()) }

func (l *Log) floor(chunks []*chunk) uint64 {
	if len(chunks) == 0 {
		return l.last + 1
	}
	return max(chunks[0].from, l.cut)
}

// GapFrom returns the first revision that the log did not record because the most recent Reset skipped it.
func (l *Log) GapFrom() uint64 { return l.gapFrom }

// scan calls fn for the selected changes at or above from until it returns false. It reports whether from is inside
// the window.
func (l *Log) scan(s *Selector, from uint64, fn func(*chunk, *entry) bool) (inside bool) {
	chunks := *l.chunks.Load()
	if from < l.floor(chunks) {
		return false
	}
	if len(chunks) == 0 {
		return true
	}
	first, filters := chunkOf(chunks, from), subject.NewSet(s.Filters)
	i := chunks[first].search(from)
	for _, c := range chunks[first:] {
		for ; i < len(c.entries); i++ {
			if e := &c.entries[i]; l.readable(s, e) && (len(s.Filters) == 0 || filters.Match(c.subject(e))) && !fn(c, e) {
				return true
			}
		}
		i = 0
	}
	return true
}

// Next returns the first selected change at or above from; its Seq is 0 if there is none. inside is false if from
// precedes the window. The message's slices stay valid and must not be modified.
func (l *Log) Next(s *Selector, from uint64) (m storage.Message, inside bool) {
	inside = l.scan(s, from, func(c *chunk, e *entry) bool {
		m = c.message(e)
		return false
	})
	return m, inside
}

// chainsMax is the number of keys up to which Count follows their chains instead of scanning the window.
const chainsMax = 1024

// Count returns the number of changes that match s at or above revision from, and the revision of the first one. inside
// is false if the log no longer reaches back to from. r reads the storage engine.
func (l *Log) Count(r storage.Reader, s *Selector, from uint64) (n, first uint64, inside bool) {
	add := func(e *entry) {
		n++
		if first == 0 || e.seq < first {
			first = e.seq
		}
	}
	chains, few := l.chainsOf(r, s.Filters, from)
	if !few {
		inside = l.scan(s, from, func(_ *chunk, e *entry) bool {
			add(e)
			return true
		})
		return n, first, inside
	}
	for _, c := range chains {
		for _, e := l.entry(c.seq); e != nil && e.seq >= from; _, e = l.entry(e.prev) {
			if l.readable(s, e) {
				add(e)
			}
		}
	}
	return n, first, from >= l.Floor()
}

// chainsOf returns the newest log entry of each matching key, if following each key's entries is cheaper than scanning
// the log. That matters after a failover, when thousands of watchers of rarely written keys resume far back in a busy
// bucket's log.
func (l *Log) chainsOf(r storage.Reader, filters []string, from uint64) (chains []chain, few bool) {
	if from+chainsMax > l.last || len(filters) == 0 {
		return nil, false
	}
	live := cmp.Or(l.live, l)
	if live.orphanCount.Load() > 4*chainsMax && (len(filters) > 1 || subject.HasWildcard(filters[0])) {
		return nil, false // Searching them would hold the budget's lock, which the writes of all buckets need.
	}
	chains = live.orphansOf(filters)
	if live.orphanChanges.Load() != l.orphanChanges.Load() {
		return nil, false
	}
	r.Subjects(filters, "", func(_ string, st storage.SubjectState) bool {
		chains = append(chains, chain{seq: st.Last})
		return len(chains) <= chainsMax
	})
	return chains, len(chains) <= chainsMax
}

// SeqAtTime returns the first revision stored at or after t, in Unix nanoseconds. inside is false if the window does
// not reach back before t.
func (l *Log) SeqAtTime(t int64) (seq uint64, inside bool) {
	chunks := *l.chunks.Load()
	i := sort.Search(len(chunks), func(i int) bool { return chunks[i].entries[0].time >= t })
	if i == 0 {
		return 0, false
	}
	entries := chunks[i-1].entries
	before := sort.Search(len(entries), func(j int) bool { return entries[j].time >= t })
	return entries[before-1].seq + 1, true
}
