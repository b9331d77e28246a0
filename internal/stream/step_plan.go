package stream

import (
	"cmp"
	"iter"

	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/storage"
)

// DeletePageKeys is about how many keys one request of a delete by filter visits at most.
const DeletePageKeys = 8000

// Removal is a leader's record of a purge or a delete by filter that takes several steps (ADR 54).
//
// A step starts where the previous one ends. To keep several in flight, Plan predicts those positions, and Record checks
// them against the results. A wrong prediction costs time, but cannot leave a key behind.
type Removal struct {
	marker []byte // the header of the delete markers; nil for a purge
	total  Result // every subject up to total.Rest.After is done
	skipTo uint64 // the Purge.Seq of a purge ahead, until the stream has skipped to it
	fitted uint64 // Result.Fitted of the first step
}

// NewRemoval returns the removal whose first step is p, or nil if p cannot have further steps.
func NewRemoval(p *Proposal) *Removal {
	switch p.Kind() {
	case KindPurgeSome, KindPurgeAhead, KindRecordedPurge:
		return new(Removal)
	case KindDeleteKeys:
		d := fields.Reader{B: p.Encoded[1:]}
		return &Removal{marker: append([]byte{}, d.Bytes()...)}
	}
	return nil
}

// IsPurge distinguishes a purge from a delete by filter.
func (v *Removal) IsPurge() bool { return v.marker == nil }

// Begin records the result of the first step, which must have a Rest. last is the stream's last sequence directly after
// that step. No further step removes a later message, even if the purge names a sequence beyond the end.
func (v *Removal) Begin(first *Result, last uint64) {
	rest := *first.Rest
	if rest.Ahead && rest.Seq > last+1 {
		v.skipTo = rest.Seq
	}
	rest.Seq, rest.Ahead = min(rest.Seq, last+1), false
	v.total = Result{Seq: first.Seq, Purged: first.Purged, Rest: &rest}
	v.fitted = first.Fitted
}

// LargeValues reports whether the steps are expected to end by their bytes.
func (v *Removal) LargeValues() bool { return v.fitted > 0 }

// Encode returns the command for a step of Plan.
func (v *Removal) Encode(step *Purge) []byte {
	if v.IsPurge() {
		return EncodePurge(step)
	}
	return EncodeDeleteKeys(step, v.marker)
}

// Record adds the result of a step, and reports whether the rest of the plan is still useful.
func (v *Removal) Record(step *Purge, r *Result) (more bool) {
	v.total.Purged += r.Purged
	switch rest := v.total.Rest; {
	case r.Err != nil, rest == nil:
		return false
	case step.Ahead:
		v.skipTo = 0
	case step.After > rest.After: // An earlier step ended too soon, for example because it passed new keys.
		return false
	case r.Rest == nil:
		v.total.Rest = nil
		return false
	default:
		rest.After = max(rest.After, r.Rest.After)
		return v.LargeValues() == (r.Fitted > 0) // Otherwise the sizes have changed, and the next page measures them again.
	}
	return true
}

// Result combines the recorded steps, as if they were one. ok is false if its Rest would not complete the removal.
func (v *Removal) Result() (r *Result, ok bool) { return &v.total, v.skipTo == 0 }

// Plan predicts the remaining steps of a purge, or of one page of a delete by filter. r must not change, and must include
// the first step. A read error only shortens the plan.
func (v *Removal) Plan(r storage.Reader) iter.Seq[Purge] {
	step := *v.total.Rest
	each := cmp.Or(v.fitted, step.Most)
	return func(yield func(Purge) bool) {
		if v.skipTo != 0 && !yield(skipStep(v.skipTo)) || !yield(step) {
			return
		}
		switch {
		case !v.IsPurge():
			planDelete(r, step, each, yield)
		case step.Filter == "" || step.Filter == ">":
			planPurgeBySequence(r, step, each, yield)
		default:
			planPurgeBySubject(r, step, each, yield)
		}
	}
}

// skipStep makes seq the stream's next sequence. It removes nothing, because no subject sorts after itself.
func skipStep(seq uint64) Purge {
	const none = "$JS.API.STREAM.PURGE"
	return Purge{Filter: none, After: none, Seq: seq, Most: 1, Ahead: true}
}

// stride returns the distance between steps that each visit up to n subjects. They overlap, so that new subjects seldom
// open a gap.
func stride(n uint64) uint64 { return n - n/16 }

// planDelete yields the steps that follow step, if each covers that many keys; see applyDeleteKeys.
func planDelete(r storage.Reader, step Purge, each uint64, yield func(Purge) bool) {
	var visited uint64
	r.Subjects([]string{step.Filter}, step.After, func(name string, _ storage.SubjectState) bool {
		step.After = name
		visited++
		// The page also has the keys of its first and last steps.
		return visited+2*step.Most <= DeletePageKeys && (visited%stride(each) != 0 || yield(step))
	})
}

// planPurgeBySequence yields the steps that follow step; see purgeSome. They are all alike, but a surplus one would erase
// the retention window a second time.
func planPurgeBySequence(r storage.Reader, step Purge, each uint64, yield func(Purge) bool) {
	from := r.State().FirstSeq
	for n := uint64(1); ; n++ {
		seq, _, ok := r.NextSeq(nil, from)
		if !ok || seq >= step.Seq || n%each == 0 && !yield(step) {
			return
		}
		from = seq + 1
	}
}

// planPurgeBySubject yields the steps that follow step; see purgeSome.
func planPurgeBySubject(r storage.Reader, step Purge, each uint64, yield func(Purge) bool) {
	var removed, visited uint64
	r.Subjects([]string{step.Filter}, step.After, func(name string, s storage.SubjectState) bool {
		for removed += countBelow(r, name, s, step.Seq); removed >= each; removed -= each {
			visited = 0
			if !yield(step) {
				return false
			}
		}
		if removed == 0 && s.Last < step.Seq {
			return true // The subject ends with a step, so the next step does not find it.
		}
		step.After = name
		visited++
		if visited < stride(step.Most*visitsPerRemoval) {
			return true
		}
		removed, visited = 0, 0
		return yield(step)
	})
}

// countBelow returns the number of a subject's messages that precede bound.
func countBelow(r storage.Reader, name string, s storage.SubjectState, bound uint64) (n uint64) {
	switch {
	case s.First >= bound:
		return 0
	case s.Last < bound:
		return s.Msgs
	}
	// Count from the nearer end, because a subject of a stream can have millions of messages.
	if s.Last-bound < bound-s.First {
		r.SubjectSeqs(name, bound, func(uint64) bool { n++; return true })
		return s.Msgs - n
	}
	r.SubjectSeqs(name, 0, func(seq uint64) bool {
		if seq < bound {
			n++
		}
		return seq < bound
	})
	return n
}
