package stream

import (
	"errors"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// remove removes one message, if it is there.
func (a *apply) remove(seq uint64, subj string, why reason) (err error) {
	a.unaccount(seq)
	a.indexSuperseded(seq, subj)
	var ok bool
	if t := a.retainer; t != nil {
		ok, err = t.remove(seq, t.Tx.Remove, 0, why.keyEnd)
	} else {
		ok, err = a.tx.Remove(seq)
	}
	if err != nil {
		return fmt.Errorf("stream: remove message %d: %w", seq, err)
	}
	if ok {
		a.removed(seq, subj, why)
	}
	return nil
}

// removed records a removal for the observers, the change log and backups.
func (a *apply) removed(seq uint64, subj string, why reason) {
	if why.reported {
		st := a.tx.State()
		a.report.add(seq, st.LastSeq, max(a.stamp, st.LastTime))
	}
	a.s.events = append(a.s.events, Event{Seq: seq, Subject: subj, Removed: true})
	a.feedRemoval(&a.s.events[len(a.s.events)-1], why)
	a.s.observers.changes.remove(a.tx, seq, subj, why)
	a.keyRemoved(subj)
	a.s.locks.touch(subj)
	a.noteVanished(seq, subj, why)
	a.indexRemoved(seq, subj)
}

// removeSeqs removes messages of one subject.
func (a *apply) removeSeqs(subj string, seqs []uint64, why reason) error {
	_, err := a.removeWithin(subj, seqs, stepBudget{}, why)
	return err
}

// removeWithin is removeSeqs that returns the number of removals, and errEnough if the budget does not cover them all.
func (a *apply) removeWithin(subj string, seqs []uint64, budget stepBudget, why reason) (n uint64, err error) {
	for _, seq := range seqs {
		if budget.spent() {
			return n, errEnough
		}
		if err := a.remove(seq, subj, why); err != nil {
			return n, err
		}
		n++
	}
	return n, nil
}

// oldest lists up to limit sequences of a subject, those below bound (0: all).
func (a *apply) oldest(subj string, bound, limit uint64) (seqs []uint64) {
	a.tx.SubjectSeqs(subj, 0, func(seq uint64) bool {
		if bound != 0 && seq >= bound || uint64(len(seqs)) == limit {
			return false
		}
		seqs = append(seqs, seq)
		return true
	})
	return seqs
}

// trimSubject removes the n oldest messages of a subject.
func (a *apply) trimSubject(subj string, n uint64, why reason) error {
	return a.removeSeqs(subj, a.oldest(subj, 0, n), why)
}

// removeSubjectBelow removes the messages of a subject before seq.
func (a *apply) removeSubjectBelow(subj string, seq uint64, why reason) error {
	return a.removeSeqs(subj, a.oldest(subj, seq, 1<<63), why)
}

// removeBelow removes all messages before seq.
func (a *apply) removeBelow(seq uint64, why reason) error {
	_, err := a.removeFirst(nil, seq, 1<<63, stepBudget{}, why)
	return err
}

// removeFirst removes up to limit of the oldest messages that match the filters and are below
// bound (0: no bound), within the budget, and returns their number.
func (a *apply) removeFirst(filters []string, bound, limit uint64, budget stepBudget, why reason) (n uint64, err error) {
	from := a.tx.State().FirstSeq
	for ; n < limit && !budget.spent(); n++ {
		seq, subj, ok := a.tx.NextSeq(filters, from)
		if !ok || bound != 0 && seq >= bound {
			break
		}
		if err := a.remove(seq, subj, why); err != nil {
			return n, err
		}
		from = seq + 1
	}
	return n, nil
}

// trimTotals applies the limits on the whole stream after a write. While lowered limits are being applied, a write
// removes only enough to outpace the stream's growth.
func (a *apply) trimTotals() (err error) {
	switch {
	case a.s.trimming == nil:
		_, err = a.evict(1<<63, stepBudget{})
	case a.s.trimming[0] == trimmingTotals:
		_, err = a.evict(2, stepBudget{})
	}
	return err
}

// evict removes up to limit of the oldest messages until the limits on the whole stream hold, and reports whether they do.
func (a *apply) evict(limit uint64, budget stepBudget) (done bool, err error) {
	c := &a.set.Config
	if c.Discard != api.DiscardOld || c.MaxMsgs <= 0 && c.MaxBytes <= 0 {
		return true, nil
	}
	for ; ; limit-- {
		st := a.tx.State()
		bytes := a.usedBytes()
		if a.allowance.counting() { // The size is not known yet.
			bytes = 0
		}
		over := a.set.evicts(st.Msgs, bytes)
		if !over || limit == 0 || budget.spent() {
			return !over, nil
		}
		why := reason{reported: a.allowance != nil || a.expiresLate()} // A backup follower cannot compute these evictions.
		if n, err := a.removeFirst(nil, 0, 1, stepBudget{}, why); err != nil || n == 0 {
			return true, err
		}
	}
}

// trim applies the limits of the configuration that has replaced old.
func (a *apply) trim(old *settings) error {
	phase, limit := trimmingTotals, uint64(1<<56)
	if a.lowersHistory(old) || a.s.trimming != nil && a.s.trimming[0] == trimmingHistories {
		phase = trimmingHistories
	}
	if a.set.Stepwise {
		limit = stepRemovals
	}
	return a.trimStep([]byte{phase}, limit, a.newBudget())
}

// eachSubject calls fn, which may change the stream, for the subjects that match the filters and are greater than
// after. It lists up to expected subjects at a time.
func (a *apply) eachSubject(filters []string, after string, expected uint64, fn func(subj string, s storage.SubjectState) error) error {
	batch := int(min(max(expected, 1), 1024))
	type found struct {
		name  string
		state storage.SubjectState
	}
	subjects := make([]found, 0, batch)
	for ; ; after = subjects[len(subjects)-1].name {
		subjects = subjects[:0]
		a.tx.Subjects(filters, after, func(name string, s storage.SubjectState) bool {
			subjects = append(subjects, found{name, s})
			return len(subjects) < batch
		})
		for _, f := range subjects {
			if err := fn(f.name, f.state); err != nil {
				return err
			}
		}
		if len(subjects) < batch {
			return nil
		}
	}
}

// delete removes one message by sequence.
func (a *apply) delete(d Delete, r *Result) error {
	switch {
	case a.set == nil:
		r.Err = api.ErrUnavailable
		return nil
	case a.set.Config.Sealed:
		r.Err = api.ErrSealed
		return nil
	case a.set.Config.DenyDelete:
		r.Err = api.ErrMessageDelete.With("message delete not permitted")
		return nil
	}
	seq, subj, ok := a.tx.NextSeq(nil, d.Seq)
	if !ok || seq != d.Seq { // Commit fails if it could not be determined.
		r.Err = api.ErrSequenceNotFound.With(d.Seq)
		if st := a.tx.State(); d.Seq < st.FirstSeq || d.Seq > st.LastSeq {
			r.Seq = min(max(d.Seq, st.FirstSeq), st.LastSeq+1)
		}
		return nil
	}
	if d.Erase {
		a.purged = true // The log has the message too.
		a.unaccount(seq)
		a.indexSuperseded(seq, subj)
		if _, err := a.tx.Erase(seq); err != nil {
			return fmt.Errorf("stream: erase message %d: %w", seq, err)
		}
		a.removed(seq, subj, reason{cause: byPurge, reported: true})
		return nil
	}
	return a.remove(seq, subj, reason{reported: true})
}

// purge removes many messages.
func (a *apply) purge(p Purge, r *Result) (err error) {
	switch {
	case a.set == nil:
		r.Err = api.ErrUnavailable
	case p.Seq > 0 && p.Keep > 0:
		r.Err = api.ErrBadRequest
	case a.set.Config.Sealed:
		r.Err = api.ErrSealed
	case a.set.Config.DenyPurge:
		r.Err = api.ErrStreamPurge.With("stream purge not permitted")
	}
	if r.Err != nil || p.Filter != "" && !subject.Valid(p.Filter) {
		return nil
	}
	a.recordPurge(p)
	newest := a.s.observers.changes.purge(a.tx, p.Filter)
	why := reason{cause: a.purgeCause(p.Filter), newest: newest, reported: true}
	defer a.retainer.purge(p, r)()
	a.purges = append(a.purges, p.Filter)
	if p.Most > 0 {
		err = a.purgeSome(p, why, r)
	} else {
		r.Purged, err = a.purgeMatching(p, why)
	}
	if err != nil || r.Rest != nil {
		return err
	}
	a.withdrawSuperseded(p, why)
	if next := a.tx.State().LastSeq + 1; p.Most > 0 && p.Ahead && p.Seq > next && a.set.Config.Mirror == nil {
		a.report.skip(api.SeqSpan{next, p.Seq - 1}, a.now())
		return a.skipTo(p.Seq - 1)
	}
	return nil
}

// errEnough ends a walk over subjects.
var errEnough = errors.New("stream: enough")

// purgeSome takes one step of a purge, and sets r.Rest unless the purge is complete.
func (a *apply) purgeSome(p Purge, why reason, r *Result) (err error) {
	if p.Seq == 0 {
		p.Seq = a.tx.State().LastSeq + 1
	}
	budget := a.purgeBudget(&p)
	if p.Filter == "" || p.Filter == ">" {
		r.Purged, err = a.removeFirst(nil, p.Seq, p.Most, budget, why)
	} else {
		visited := uint64(0)
		err = a.eachSubject([]string{p.Filter}, p.After, p.Most, func(subj string, _ storage.SubjectState) error {
			n, err := a.removeWithin(subj, a.oldest(subj, p.Seq, p.Most-r.Purged), budget, why)
			r.Purged += n
			if err != nil {
				return err
			}
			if r.Purged == p.Most {
				return errEnough // The same subject comes first again: more of it may be left.
			}
			p.After, visited = subj, visited+1
			if a.set.Stepwise && visited == p.Most*visitsPerRemoval {
				return errEnough
			}
			return nil
		})
	}
	if err != nil && err != errEnough {
		return err
	}
	if budget.spent() {
		r.Fitted = r.Purged
	}
	if err == errEnough || r.Purged == p.Most || r.Fitted > 0 {
		r.Rest = &p
	}
	return nil
}

func (a *apply) purgeMatching(p Purge, why reason) (purged uint64, err error) {
	var filters []string
	if p.Filter != "" && p.Filter != ">" {
		filters = []string{p.Filter}
	}
	limit := uint64(1 << 63)
	if p.Keep > 0 {
		total := a.tx.Count(filters, 0, false)
		if total <= p.Keep {
			return 0, nil
		}
		limit = total - p.Keep
	}
	if filters == nil || p.Keep > 0 && subject.HasWildcard(p.Filter) {
		return a.removeFirst(filters, p.Seq, limit, stepBudget{}, why)
	}
	// By subject, so that the cost follows what matches.
	err = a.eachSubject(filters, "", limit, func(subj string, _ storage.SubjectState) error {
		seqs := a.oldest(subj, p.Seq, limit)
		purged += uint64(len(seqs))
		return a.removeSeqs(subj, seqs, why)
	})
	return purged, err
}
