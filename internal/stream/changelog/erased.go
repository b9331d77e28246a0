package changelog

import "github.com/cleatkv/cleat/internal/storage"

// Erased calls fn, in order and until it returns false, for the revisions in [first, last] that a watcher skips because
// their values were purged or have expired. The messages have neither header nor data. Revisions that are older than
// the change log come from the retention archive in r.
func (l *Log) Erased(r storage.Reader, s *Selector, first, last uint64, fn func(storage.Message) bool) {
	chunks := *l.chunks.Load()
	floor, more := l.floor(chunks), true
	if first < floor {
		if a := OpenArchive(r); a != nil {
			a.records(first, func(rec *Record) bool {
				if rec.Seq > last || rec.Seq >= floor {
					return false
				}
				more = !rec.Is(Erased) || fn(storage.Message{Seq: rec.Seq, Time: rec.Time, Subject: rec.Subject})
				return more
			})
		}
		first = floor
	}
	if len(chunks) == 0 || !more {
		return
	}
	for _, c := range chunks[chunkOf(chunks, first):] {
		for i := c.search(first); i < len(c.entries); i++ {
			switch e := &c.entries[i]; {
			case e.seq > last:
				return
			case !l.readable(s, e):
				if !fn(storage.Message{Seq: e.seq, Time: e.time, Subject: c.subject(e)}) {
					return
				}
			}
		}
	}
}
