package stream

import (
	"cmp"
	"encoding/binary"
	"errors"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// A log entry holds up every stream of its shard, so work that grows with a stream is spread over several (ADR 54).

// KindExpireSome is KindExpire with a lower limit: | messages uvarint |. It needs meta.FormatSteps.
const KindExpireSome Kind = 55

// auxTrim is present while a lowered history limit is being applied: | 1 | the last subject that is done |.
const auxTrim = "trim"

const (
	stepRemovals      = 1024 // of a step whose command has no limit of its own
	writeStepRemovals = 128  // from a retention window's backlog, in a log entry that has only writes
	visitsPerRemoval  = 8    // subjects that a step may pass over in place of one removal
)

// EncodeExpireSome returns the command that removes up to limit expired messages, at most ExpireMax. More may be due if
// Result.Purged reaches the limit.
func EncodeExpireSome(limit uint64) []byte {
	return binary.AppendUvarint([]byte{byte(KindExpireSome)}, limit)
}

func (a *apply) expireSome(body []byte, r *Result) error {
	limit, n := binary.Uvarint(body)
	if n <= 0 {
		return errCommand
	}
	if a.retainer != nil {
		a.retainer.maintains = true
	}
	return a.expire(min(limit, ExpireMax), r)
}

// ExpiryBacklog returns nil unless the last expiry command left expired messages behind. It then returns a test for
// them, with which a read can skip them instead of waiting. The test uses that command's time, not the local clock.
// Any goroutine may call it, before it takes the view that it reads.
func (s *Stream) ExpiryBacklog() (expired func(*storage.Message) bool) {
	now := s.backlogAt.Load()
	if at := s.deadline.Load(); at == 0 || at > now {
		return nil
	}
	set := s.settings.Load()
	return func(m *storage.Message) bool {
		at := set.expiresAt(m)
		return at != 0 && at <= now
	}
}

// WindowDue reports whether an expiry command at that log time would take another small step in trimming or erasing
// retained revisions. Any goroutine may call it.
func (s *Stream) WindowDue(now int64) bool {
	set := s.settings.Load()
	if set == nil || !set.Stepwise || set.Config.Restoring() {
		return false
	}
	at := retentionDeadline(0, s.window.Load(), set)
	return at != 0 && at <= now
}

// Skippable reports whether omitting expired messages shows the same values as removing them does. That is not so if a
// key's newest revision can expire before its older ones, unless a marker replaces them all and only the newest is read.
func Skippable(cfg *api.StreamConfig, newestOnly bool) bool {
	return cfg.MaxMsgsPerSubject == 1 || !cfg.AllowMsgTTL || newestOnly && cfg.SubjectDeleteMarkerTTL > 0
}

// lowersHistory reports whether a subject may exceed the new history limit, if it was within that of old.
func (a *apply) lowersHistory(old *settings) bool {
	n, st := a.set.Config.MaxMsgsPerSubject, a.tx.State()
	return n > 0 && st.Msgs > st.Subjects && (old == nil || old.Config.MaxMsgsPerSubject <= 0 || n < old.Config.MaxMsgsPerSubject)
}

// trimHistories applies the history limit to the subjects after the given one. If that takes more than limit removals,
// it records where expiry commands are to continue.
func (a *apply) trimHistories(after string, limit uint64) error {
	keep, budget := uint64(a.set.Config.MaxMsgsPerSubject), limit*visitsPerRemoval
	var err error
	if a.set.Config.MaxMsgsPerSubject > 0 {
		err = a.eachSubject(nil, after, func(subj string, s storage.SubjectState) error {
			excess := s.Msgs - min(s.Msgs, keep)
			n := min(excess, budget/visitsPerRemoval)
			if n > 0 {
				if err := a.trimSubject(subj, n); err != nil {
					return err
				}
			}
			if n < excess || budget == 0 {
				return errEnough
			}
			after, budget = subj, budget-max(1, n*visitsPerRemoval)
			return nil
		})
	}
	if errors.Is(err, errEnough) {
		a.s.trimming = append([]byte{1}, after...)
		a.tx.SetAux(auxTrim, a.s.trimming)
		return nil
	}
	if a.s.trimming != nil {
		a.s.trimming = nil
		a.tx.DeleteAux(auxTrim)
	}
	return err
}

// trimBeforeExpiry applies an unfinished history limit to a subject whose newest message is about to expire, so that no
// revision beyond the limit becomes its value.
func (a *apply) trimBeforeExpiry(subj string, seq uint64) error {
	if keep := a.set.Config.MaxMsgsPerSubject; a.s.trimming != nil && keep > 0 {
		if s, _ := a.tx.Subject(subj); s.Last == seq && s.Msgs > uint64(keep) {
			return a.trimSubject(subj, s.Msgs-uint64(keep))
		}
	}
	return nil
}

// inSteps turns a large purge that keeps a few messages into one with a sequence bound, which can be continued.
func (a *apply) inSteps(p Purge) Purge {
	filter, st := cmp.Or(p.Filter, ">"), a.tx.State()
	if !a.set.Stepwise || p.Keep == 0 || p.Keep > ExpireMax || st.Msgs <= ExpireMax || !subject.HasWildcard(filter) {
		return p
	}
	bound := st.LastSeq + 1
	for range p.Keep {
		var ok bool
		if bound, ok = a.tx.LastSeq(filter, bound-1); !ok || bound == 1 {
			return p // No more match than it keeps.
		}
	}
	return Purge{Filter: p.Filter, Seq: bound, Most: stepRemovals}
}
