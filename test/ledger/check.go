package ledger

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// Check compares the ledger with a bucket's contents, in any order, which were read after the given time. Clients may
// still be writing.
func (l *Ledger) Check(stored []Record, readAfter time.Time) error {
	stored = slices.SortedFunc(slices.Values(stored), func(a, b Record) int { return cmp.Compare(a.Revision, b.Revision) })
	if problems := check(l.Snapshot(), stored, readAfter); len(problems) > 0 {
		return errors.New(strings.Join(problems[:min(len(problems), 10)], "\n"))
	}
	return nil
}

// Verify checks a bucket's whole log, in the order of delivery, after the last client has stopped. It reports each
// problem and returns their number.
func (l *Ledger) Verify(t testing.TB, stored []Record) int {
	t.Helper()
	problems := check(l.Snapshot(), stored, time.Now())
	for _, problem := range problems {
		t.Error(problem)
	}
	return len(problems)
}

// Verified returns the last revision that CheckNew has seen.
func (l *Ledger) Verified() uint64 {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.verified
}

// CheckNew looks for lost writes in the records after Verified. known is a Snapshot from before they were read. It
// returns the number of acknowledged writes, and a line for each lost one.
func (l *Ledger) CheckNew(known map[string]Write, stored []Record) (acked int, lost []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	byRevision, from := map[uint64]Record{}, l.verified
	for _, r := range stored {
		byRevision[r.Revision], l.verified = r, r.Revision
	}
	for value, w := range known {
		if w.Outcome != Acknowledged {
			continue
		}
		acked++
		if r := byRevision[w.Revision]; w.Revision > from && (r.Key != w.Key || r.Value != value) {
			lost = append(lost, fmt.Sprintf("LOST: %s=%s of %s was acknowledged as revision %d, where %q=%q is stored",
				w.Key, value, l.Bucket, w.Revision, r.Key, r.Value))
		}
	}
	return acked, lost
}

// check returns the violations of these rules:
//
//   - an acknowledged write is stored at its revision, and a refused one is not stored;
//   - nothing is stored that nobody wrote, and nothing twice;
//   - revisions increase strictly, in the log and in real time;
//   - a stored compare-and-swap directly follows the revision that it expected.
func check(writes map[string]Write, stored []Record, readAfter time.Time) []string {
	problems := checkRevisions(writes)
	problem := func(format string, args ...any) { problems = append(problems, fmt.Sprintf(format, args...)) }

	at := map[string]uint64{}       // revision, by value
	previous := map[string]uint64{} // last revision so far, by key
	var last uint64
	for _, r := range stored {
		if r.Revision <= last {
			problem("revision %d comes after %d", r.Revision, last)
		}
		w, known := writes[r.Value]
		switch {
		case !known || w.Key != r.Key:
			problem("INVENTED: revision %d has %s=%s, which nobody wrote", r.Revision, r.Key, r.Value)
		case at[r.Value] != 0:
			problem("TWICE: %s=%s is stored as revisions %d and %d", r.Key, r.Value, at[r.Value], r.Revision)
		case w.Outcome == Refused:
			problem("REFUSED BUT STORED: %s=%s as revision %d", r.Key, r.Value, r.Revision)
		case w.CAS && w.Expected != previous[r.Key]:
			problem("CAS: revision %d of %s expected %d, but follows %d", r.Revision, r.Key, w.Expected, previous[r.Key])
		}
		last, at[r.Value], previous[r.Key] = r.Revision, r.Revision, r.Revision
	}
	for value, w := range writes {
		if w.Outcome == Acknowledged && !w.ended.After(readAfter) && at[value] != w.Revision {
			problem("LOST: %s=%s was acknowledged as revision %d, and is stored as %d (0: not at all)",
				w.Key, value, w.Revision, at[value])
		}
	}
	slices.Sort(problems)
	return problems
}

// checkRevisions requires each write's revision to be unique, and above all that were acknowledged before it began. That
// includes the writes that ForgetAfter has excused, because a restore must not reuse a fencing token.
func checkRevisions(writes map[string]Write) (problems []string) {
	byStart := slices.DeleteFunc(slices.Collect(maps.Values(writes)), func(w Write) bool { return w.Revision == 0 })
	byEnd := slices.Clone(byStart)
	slices.SortFunc(byStart, func(a, b Write) int { return a.began.Compare(b.began) })
	slices.SortFunc(byEnd, func(a, b Write) int { return a.ended.Compare(b.ended) })
	issued := map[uint64]bool{}
	var highest uint64
	for _, w := range byStart {
		for ; len(byEnd) > 0 && byEnd[0].ended.Before(w.began); byEnd = byEnd[1:] {
			highest = max(highest, byEnd[0].Revision)
		}
		if issued[w.Revision] {
			problems = append(problems, fmt.Sprintf("REUSED: %s got revision %d, as did another write", w.Key, w.Revision))
		} else if w.Revision < highest {
			problems = append(problems, fmt.Sprintf("BACK IN TIME: %s got revision %d after %d", w.Key, w.Revision, highest))
		}
		issued[w.Revision] = true
	}
	return problems
}
