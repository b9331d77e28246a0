package stream

import (
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// The reads below may be called by any goroutine. Each one sees the stream at one moment, except
// where said otherwise. ok is false if there is no such message; an error says that the engine could
// not tell, and what comes with it is no answer.

// Err is the first error that kept the engine from answering, or nil. See storage.Reader.
func (s *Stream) Err() error { return s.engine.Err() }

// Get returns the message with that sequence.
func (s *Stream) Get(seq uint64) (m storage.Message, ok bool, err error) {
	return found(s.engine.Load(seq))
}

// Last returns the newest message whose subject matches the filter.
func (s *Stream) Last(filter string) (m storage.Message, ok bool, err error) {
	for {
		var seq uint64
		if subject.HasWildcard(filter) {
			seq, ok = s.engine.LastSeq(filter, 0)
		} else {
			var st storage.SubjectState
			st, ok = s.engine.Subject(filter)
			seq = st.Last
		}
		if !ok {
			return m, false, s.engine.Err()
		}
		m, ok, err = found(s.engine.Load(seq))
		if ok || err != nil {
			return m, ok, err
		}
		// It was removed between the two steps, most likely by a newer one: look again.
	}
}

// LastInBurst is Last for a literal subject that is one of many being read; see storage.BurstReader.
func (s *Stream) LastInBurst(subj string) (m storage.Message, ok bool, err error) {
	engine, ok := s.engine.(storage.BurstReader)
	if !ok {
		return s.Last(subj)
	}
	if m, ok, err = found(engine.LoadNewest(subj)); !ok && err == nil {
		err = s.engine.Err()
	}
	return m, ok, err
}

// PrefetchKeys speeds up the next lookups of up to storage.PrefetchMax literal subjects.
func (s *Stream) PrefetchKeys(subjects [][]byte) {
	if engine, ok := s.engine.(storage.BurstReader); ok {
		engine.Prefetch(subjects)
	}
}

// Next returns the first message at or above from whose subject matches the filter.
func (s *Stream) Next(filter string, from uint64) (m storage.Message, ok bool, err error) {
	return s.NextOf(FilterList(filter), from)
}

// NextOf is Next for any number of filters.
func (s *Stream) NextOf(filters []string, from uint64) (m storage.Message, ok bool, err error) {
	for {
		seq, _, there := s.engine.NextSeq(filters, from)
		if !there {
			return m, false, s.engine.Err()
		}
		m, ok, err = found(s.engine.Load(seq))
		if ok || err != nil {
			return m, ok, err
		}
		from = seq // Removed meanwhile; what was behind it is still behind it.
	}
}

// SeqAtTime returns the first sequence stored at or after t.
func (s *Stream) SeqAtTime(t time.Time) (uint64, error) {
	return s.engine.SeqAtTime(api.Nanos(t)), s.engine.Err()
}

// CountOf is Count for any number of filters.
func (s *Stream) CountOf(filters []string, from uint64) (uint64, error) {
	return s.engine.Count(filters, from, false), s.engine.Err()
}

func found(m storage.Message, err error) (storage.Message, bool, error) {
	if errors.Is(err, storage.ErrNotFound) {
		return m, false, nil
	}
	return m, err == nil, err
}

// FilterList is a filter of a request as engines take it: none for all.
func FilterList(filter string) []string {
	if filter == "" || filter == ">" {
		return nil
	}
	return []string{filter}
}

// ErrTooMany says that more subjects match than MultiLast may return.
var ErrTooMany = errors.New("stream: too many subjects match")

// MultiLast lists, in ascending order, the newest sequence at or below upTo (0: no bound) of every
// subject that matches a filter, and returns the bound that was used. The messages are in held, whatever
// happens to them in the stream; unless there is an error the caller releases it.
func (s *Stream) MultiLast(filters []string, upTo uint64, limit int) (held storage.Frozen, seqs []uint64, bound uint64, err error) {
	held, skip := s.freezeSkipping() // Not a view: a long search would block writes.
	bound = held.State().LastSeq
	if upTo != 0 && upTo < bound {
		bound = upTo
	}
	held.Subjects(filters, "", func(subj string, st storage.SubjectState) bool {
		if st.First > bound {
			return true
		}
		last := st.Last
		if last > bound {
			last, _ = held.LastSeq(subj, bound)
		}
		if skip != nil {
			var expired bool
			if expired, err = skip(last); expired {
				return err == nil
			}
		}
		if len(seqs) == limit {
			err = ErrTooMany
			return false
		}
		seqs = append(seqs, last)
		return true
	})
	if err = errors.Join(s.Err(), held.Err(), err); err != nil {
		held.Release()
		return nil, nil, 0, err
	}
	slices.Sort(seqs)
	return held, seqs, bound, nil
}

// State summarises the stream for a reply; Consumers is for the caller to fill in.
func (s *Stream) State() api.StreamState { return stateOf(s.engine.State()) }

// NewestTime is the time of the message stored last, in Unix nanoseconds. Any goroutine may call it.
func (s *Stream) NewestTime() int64 { return s.engine.State().LastTime }

// StateOf is what clients see of the state that an engine is or was in.
func StateOf(r storage.Reader) api.StreamState { return stateOf(r.State()) }

func stateOf(st storage.State) api.StreamState {
	out := api.StreamState{
		Msgs: st.Msgs, Bytes: st.Bytes, FirstSeq: st.FirstSeq, LastSeq: st.LastSeq,
		FirstTime: timeOf(st.FirstTime), LastTime: timeOf(st.LastTime), NumSubjects: st.Subjects,
	}
	if st.LastSeq == 0 {
		out.FirstSeq = 0 // Nothing was ever stored.
	}
	if st.Msgs > 0 {
		out.NumDeleted = st.LastSeq + 1 - st.FirstSeq - st.Msgs
	}
	return out
}

func timeOf(nanos int64) time.Time {
	if nanos == 0 {
		return time.Time{}
	}
	return time.Unix(0, nanos).UTC()
}

// Details is what an information request may ask for besides the state.
type Details struct {
	SubjectsFilter string   // list subjects that match, with their numbers of messages
	Readable       []string // if not nil, list only the subjects that also match this filter list
	Offset, Limit  int      // select a page of the subjects
	Deleted        bool     // list the sequences of interior gaps
}

// deletedMax bounds the list of interior gaps in a reply.
const deletedMax = 500_000

// Describe is State with details; total is the number of subjects that match.
func (s *Stream) Describe(d Details) (state api.StreamState, total int, err error) {
	if d.SubjectsFilter == "" && !d.Deleted {
		return s.State(), 0, s.Err()
	}
	held, skip := s.freezeSkipping() // Not a view: a long listing would block writes.
	defer held.Release()
	st := held.State()
	state = stateOf(st)
	if d.SubjectsFilter != "" {
		state.Subjects, total, err = subjectsOf(held, d, skip)
	}
	if d.Deleted {
		state.Deleted = gaps(held, st)
	}
	return state, total, errors.Join(err, s.Err(), held.Err())
}

// subjectsOf lists the subjects of one page, and counts all that match. It omits the messages that skip selects, if that
// is not nil. A page beyond the stored subjects reads no message, so its total includes them.
func subjectsOf(r storage.Reader, d Details, skip func(uint64) (bool, error)) (subjects map[string]uint64, total int, err error) {
	filter := d.Readable
	if filter == nil {
		filter = []string{d.SubjectsFilter}
	}
	subjects, total = make(map[string]uint64), int(r.Count(filter, 0, true))
	left := min(d.Limit, total-d.Offset)
	if left <= 0 {
		return subjects, total, nil
	}
	at := 0
	r.Subjects(filter, "", func(subj string, ss storage.SubjectState) bool {
		if skip != nil {
			r.SubjectSeqs(subj, 0, func(seq uint64) (expired bool) {
				if expired, err = skip(seq); expired {
					ss.Msgs--
				}
				return expired && err == nil // The oldest expire first.
			})
		}
		if ss.Msgs == 0 || err != nil {
			total--
			return err == nil
		}
		if at >= d.Offset && len(subjects) < left {
			subjects[subj] = ss.Msgs
		}
		at++
		return len(subjects) < left || skip != nil
	})
	return subjects, total, err
}

// gaps lists the sequences between the first and the last one that have no message.
func gaps(r storage.Reader, st storage.State) (deleted []uint64) {
	if st.Msgs == 0 || st.LastSeq+1-st.FirstSeq == st.Msgs {
		return nil
	}
	for next := st.FirstSeq; next <= st.LastSeq; {
		seq, _, ok := r.NextSeq(nil, next)
		if !ok {
			seq = st.LastSeq + 1
		}
		for ; next < seq; next++ {
			if len(deleted) == deletedMax {
				return deleted
			}
			deleted = append(deleted, next)
		}
		next = seq + 1
	}
	return deleted
}

// String describes the stream in one line, for tests and logs.
func (s *Stream) String() string {
	st := s.engine.State()
	return fmt.Sprintf("revision %d, msgs %d, bytes %d, seqs %d..%d, subjects %d", s.ConfigRevision(), st.Msgs, st.Bytes, st.FirstSeq, st.LastSeq, st.Subjects)
}
