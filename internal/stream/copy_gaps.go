package stream

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// verifiedRevisionsMax bounds the revisions that a read visits to prove that a mirror's first copy was complete.
const verifiedRevisionsMax = 4096

// CopyGap is a range of a bucket's own revisions in which it lacks changes of an origin.
type CopyGap struct {
	Seqs api.SeqSpan
	Time int64 // by which it ended

	// Mirrored means that the revisions are the origin's, so before the last one the bucket would show states that the
	// origin never had. With sources, a bucket has its own revisions, and its past is what its readers saw.
	Mirrored bool
}

// CopyGaps returns the gaps of the bucket's sources, and of the mirror that it is or was, in r, whose archive is a. A
// read error is left in a.Err.
func (s *Stream) CopyGaps(r storage.Reader, a *changelog.Archive) []CopyGap {
	cfg := s.Config()
	if cfg.Mirror != nil {
		return s.mirrorGaps(r, a, []string{cfg.Mirror.Key()})
	}
	gaps := s.gapsBeforePromotion(r, a)
	for _, o := range cfg.Origins() {
		if f, _ := followedOf(r, o.Key()); f.Missed != nil {
			// A bucket stamps a change from a source with the time of the copy, so the gap is where it was detected.
			found := f.Missed.Time.UnixNano()
			next, _ := a.SeqAtTime(found)
			gaps = append(gaps, CopyGap{Seqs: api.SeqSpan{next, next}, Time: found})
		}
	}
	return gaps
}

// mirrorGaps returns the gaps of a mirror, given the keys under which its origin may be recorded.
func (s *Stream) mirrorGaps(r storage.Reader, a *changelog.Archive, origins []string) (gaps []CopyGap) {
	recorded := false
	for _, key := range origins {
		f, _ := followedOf(r, key)
		recorded = recorded || f.Since > 0
		if f.Sparse && a.Recording {
			gaps = append(gaps, CopyGap{Seqs: api.SeqSpan{1, f.Since}, Mirrored: true})
		}
		if f.Missed != nil {
			gaps = append(gaps, CopyGap{f.Missed.Seqs, f.Missed.Time.UnixNano(), true})
		}
		if o, _ := originOf(r, key); o.Omitted != nil {
			gaps = append(gaps, *o.Omitted)
		}
	}
	if recorded || !a.Recording {
		return gaps
	}
	// nats-server does not say what it has dropped. The first copy consists of the revisions that predate the mirror.
	next, _ := a.SeqAtTime(s.Created().UnixNano())
	for seq := uint64(1); seq < next && a.FirstRevision() < next-1; seq++ {
		if seq > verifiedRevisionsMax || a.Revision(seq).Seq == 0 {
			return append(gaps, CopyGap{Seqs: api.SeqSpan{seq, next - 1}, Mirrored: true})
		}
	}
	return gaps
}

// gapsBeforePromotion returns the gaps that a promoted mirror's retention window still covers.
func (s *Stream) gapsBeforePromotion(r storage.Reader, a *changelog.Archive) []CopyGap {
	epochs := s.History().Line()
	i := slices.IndexFunc(epochs, func(h api.History) bool { return h.Cause == api.CausePromote })
	if i < 0 || !a.Recording {
		return nil
	}
	lastMirrored, firstOwn := epochs[i].Branch, epochs[i].Branch+epochs[i].Skipped+1
	if a.FirstRevision() >= firstOwn {
		return nil
	}
	if s.mirroredUnderOtherName(a, lastMirrored) { // Under its own name, the bucket would seem to have been empty.
		return []CopyGap{{Seqs: api.SeqSpan{1, min(firstOwn, r.State().LastSeq)}, Mirrored: true}}
	}
	// The configuration no longer names the origin. Counting a later source too can only refuse more.
	var origins []string
	r.AuxRange(auxFollowed, func(key string, _ []byte) bool {
		origins = append(origins, key[len(auxFollowed):])
		return true
	})
	gaps := s.mirrorGaps(r, a, origins)
	for i := range gaps { // The state at the promotion is the bucket's own, even if it had not caught up.
		gaps[i].Seqs[1] = min(gaps[i].Seqs.Last(), lastMirrored)
	}
	return gaps
}

// mirroredUnderOtherName reports whether the revisions up to last have the subjects of another bucket, as in a mirror
// without a subject transform.
func (s *Stream) mirroredUnderOtherName(a *changelog.Archive, last uint64) (other bool) {
	bucket, _ := kv.BucketName(s.Config().Name)
	a.LastChanges([]string{">"}, 1, last, 1, func(rec *changelog.Record) bool {
		other = !strings.HasPrefix(rec.Subject, kv.Subject(bucket, ""))
		return false
	})
	return other
}
