package jetstream

import (
	"fmt"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// knownPast decides which part of a bucket's past is known, for one request on one frozen state. Clients only show its
// answers. See docs/dev/adr/0070-undo.md.
type knownPast struct {
	stream  *stream.Stream
	archive *changelog.Archive
	gaps    []stream.CopyGap
	key     string // the subject, if the request selects one key that the user may read
	last    uint64
	now     int64
}

// resolve returns the time and revision that a point-in-time read asks for. It fails if that state is in the future or
// is no longer known.
func (k *knownPast) resolve(req *api.ReadAtRequest) (at changelog.Moment, _ *api.Error) {
	if req.Before > 0 {
		return k.resolveBefore(req.Before)
	}
	var name string
	if req.Revision != nil {
		at.Seq, name = *req.Revision, fmt.Sprint("revision ", *req.Revision)
	}
	if req.Revision == nil || req.Time != nil {
		t := k.now - int64(req.Ago)
		if req.Time != nil {
			t = api.Nanos(*req.Time)
		}
		at.Time, name = max(t, 1), momentText(t)
		if req.Revision == nil {
			at = k.archive.MomentAt(at.Time)
		}
	}
	switch {
	case at.Seq > k.last:
		return at, k.errUnwritten(at.Seq)
	case at.Time > k.now+int64(futureSlack):
		return at, api.ErrMomentUnavailable.With(fmt.Sprintf("%s is in the future; the bucket's time is %s", name, momentText(k.now)))
	}
	return at, k.check(at, name)
}

// resolveBefore returns the last moment that a revision and its transaction had not affected. The previous revision alone
// would not do, because keys can expire or be purged between two revisions, and the window can start there.
func (k *knownPast) resolveBefore(revision uint64) (at changelog.Moment, _ *api.Error) {
	if revision > k.last {
		return at, k.errUnwritten(revision)
	}
	a, name := k.archive, fmt.Sprint("the state before revision ", revision)
	change := a.Revision(revision)
	switch {
	case change.Seq == 0 && revision > a.Seq:
		return at, api.ErrMomentUnavailable.With(fmt.Sprintf("the bucket has skipped revision %d, so it is not a change", revision))
	case change.Seq == 0:
		return at, k.errOutside(name)
	}
	if header.IsExpiryMarker(change.Header) {
		switch value, ok := a.Get(change.Subject, changelog.Moment{Seq: revision - 1}); {
		case !ok:
			return at, k.errOutside(name)
		case value.Is(changelog.Expired): // It ended at its deadline, and the marker followed later.
			at = a.MomentAt(value.Removed - 1)
			return at, k.check(at, name)
		}
	}
	first := api.FindTransaction(revision, k.writes(func(string) bool { return false })).First(revision)
	at = changelog.Moment{Seq: first - 1, Time: change.Time - int64(revision-first)}
	if first > a.Seq { // After a clock correction, the time of a change can precede the window that has it.
		at.Time = max(at.Time, a.Time)
	}
	return at, k.check(at, name)
}

// withOriginTime sets Moment.OriginTime if a moment is from the time as a mirror. Mirrored revisions keep their times.
func (k *knownPast) withOriginTime(at changelog.Moment) changelog.Moment {
	if k.stream.Config().Mirror == nil && at.Seq > k.stream.History().LastMirrored() {
		return at
	}
	at.OriginTime = at.Time
	if at.Time == 0 && at.Seq > 0 {
		at.OriginTime = k.archive.Revision(at.Seq).Time
	}
	return at
}

// writes returns the loader for api.FindTransaction.
func (k *knownPast) writes(selects func(subject string) bool) func(uint64) api.Write {
	return func(seq uint64) api.Write {
		if seq == 0 || seq > k.last {
			return api.Write{}
		}
		m := k.archive.Revision(seq)
		return api.Write{Batch: api.BatchRangeOf(seq, m.Header), Time: m.Time, Selected: m.Seq != 0 && selects(m.Subject)}
	}
}

// check refuses a moment at which the selected keys are not known.
func (k *knownPast) check(at changelog.Moment, name string) *api.Error {
	if !k.archive.Covers(at) && !k.proves(at) {
		return k.errOutside(name)
	}
	return checkMirrored(k.gaps, at)
}

func (k *knownPast) errUnwritten(revision uint64) *api.Error {
	return api.ErrMomentUnavailable.With(fmt.Sprintf("revision %d does not exist yet; the bucket is at revision %d", revision, k.last))
}

// errOutside has a text that released clients look for.
func (k *knownPast) errOutside(name string) *api.Error {
	oldest := momentText(k.archive.Time)
	if first := k.archive.FirstRevision(); first <= k.last {
		oldest += fmt.Sprint(", or revision ", first)
	}
	return api.ErrMomentUnavailable.With(fmt.Sprintf("%s is outside the retention window; the oldest available moment is %s", name, oldest))
}

// proves reports whether the selected keys are known at a moment before the window. They are if no lost revision can
// have been current then.
func (k *knownPast) proves(at changelog.Moment) bool {
	if k.archive.HasLeftovers() {
		return false
	}
	if k.key != "" {
		if rec, ok := k.archive.Get(k.key, at); ok {
			written := at == changelog.Moment{Seq: rec.Seq}
			return written || k.witnessed(at) && (k.removesInOrder(&rec) || k.hasAll(rec.Seq+1, at.Seq))
		}
	}
	return k.witnessed(at) && k.hasAll(k.firstRevision(), at.Seq)
}

// witnessed reports whether the bucket received every write up to a moment, and the moment is part of its own history.
func (k *knownPast) witnessed(at changelog.Moment) bool {
	epochs := k.stream.History().Line()
	if k.stream.Config().Mirror != nil || at.Time != 0 && at.Time < epochs[0].Time.UnixNano() {
		return false
	}
	return !slices.ContainsFunc(epochs, func(h api.History) bool {
		return h.Cause != api.CauseCreate && at.Seq <= h.Branch+h.Skipped && (at.Seq > h.Branch || h.Inexact || h.Cause == api.CausePromote)
	})
}

// removesInOrder reports whether no later revision of a key can have been removed before rec. Then all of them are known,
// because the window drops its records in the order of their removal.
func (k *knownPast) removesInOrder(rec *changelog.Record) bool {
	cfg := k.stream.Config()
	if cfg.DenyDelete && !cfg.AllowMsgTTL {
		return true
	}
	return cfg.MaxMsgsPerSubject == 1 && (rec.After == 0 || rec.Removed > k.archive.Configured)
}

func (k *knownPast) hasAll(from, to uint64) bool {
	return k.archive.SearchLosses().First(from, to) > to
}

func (k *knownPast) firstRevision() uint64 { return max(k.stream.Config().FirstSeq, 1) }

// missing returns the ranges of a page in which changes of the selected keys may be missing, in order. listed has the
// page's revisions in order, and span the revisions that it covers.
func (k *knownPast) missing(span api.RevisionRange, listed []uint64) []api.RevisionRange {
	ranges, losses := []api.RevisionRange{}, k.archive.SearchLosses()
	from, end := max(span.From, k.firstRevision()), min(span.To+1, k.completeFrom())
	for _, next := range append(listed, end) {
		if next = min(next, end); from < next && !k.followsKnownRevision(from) {
			if first := losses.First(from, next-1); first < next {
				ranges = append(ranges, api.RevisionRange{From: first, To: next - 1})
			}
		}
		from = max(from, next+1)
	}
	return k.stream.History().Issued(ranges...)
}

// completeFrom returns a revision from which on none is missing.
func (k *knownPast) completeFrom() uint64 {
	if !k.archive.Recording {
		return k.last + 1
	}
	from := k.archive.Resume
	for _, g := range k.gaps {
		from = max(from, g.Seqs.Last()+1)
	}
	return from
}

// followsKnownRevision reports whether the request selects one key, all of whose revisions from seq on are known.
func (k *knownPast) followsKnownRevision(seq uint64) bool {
	at := changelog.Moment{Seq: seq - 1}
	if k.key == "" || !k.archive.Recording || k.archive.HasLeftovers() || !k.witnessed(at) {
		return false
	}
	rec, ok := k.archive.Get(k.key, at)
	return ok && k.removesInOrder(&rec)
}

// checkMirrored refuses a moment at which a mirror, promoted or not, would show a state that its origin never had.
func checkMirrored(gaps []stream.CopyGap, at changelog.Moment) *api.Error {
	for _, g := range gaps {
		first := g.Seqs.First()
		if at.Time != 0 { // The times of the missing revisions are unknown.
			first--
		}
		if g.Mirrored && first <= at.Seq && at.Seq < g.Seqs.Last() {
			return api.ErrMomentUnavailable.With(fmt.Sprintf(
				"the mirror has missed changes between revisions %d and %d, so its past is incomplete; choose a later moment, or read the origin bucket", g.Seqs.First(), g.Seqs.Last()))
		}
	}
	return nil
}
