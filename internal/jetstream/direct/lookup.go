package direct

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// SelectsOne reports whether a request selects a single message, without conflicting criteria.
func SelectsOne(r *api.MsgGetRequest) bool { return selects(r) && !conflicting(r) }

// selects reports whether a request says which message it wants.
func selects(r *api.MsgGetRequest) bool {
	return r.Seq != 0 || r.LastFor != "" || r.NextFor != "" || r.StartTime != nil
}

// conflicting reports whether a request says so in more than one way.
func conflicting(r *api.MsgGetRequest) bool {
	last, next, timed := r.LastFor != "", r.NextFor != "", r.StartTime != nil
	return last && (r.Seq != 0 || next || timed) || timed && r.Seq != 0
}

// SkipsExpired reports whether Lookup can answer a request during an expiry backlog: it names a revision or one key.
func SkipsExpired(m *stream.Stream, r *api.MsgGetRequest) bool {
	return r.NextFor == "" && r.StartTime == nil && r.Batch == 0 && len(r.MultiLast) == 0 && !subject.HasWildcard(r.LastFor) &&
		m.Skippable(r.LastFor != "")
}

// Lookup finds the one message that a request asks for.
func Lookup(m *stream.Stream, r *api.MsgGetRequest) (storage.Message, bool, error) {
	expired := m.ExpiryBacklog()
	msg, ok, err := lookup(m, r)
	if ok && expired != nil && expired(&msg) && SkipsExpired(m, r) {
		return storage.Message{}, false, nil
	}
	return msg, ok, err
}

func lookup(m *stream.Stream, r *api.MsgGetRequest) (storage.Message, bool, error) {
	from := r.Seq
	if r.StartTime != nil {
		var err error
		if from, err = m.SeqAtTime(*r.StartTime); err != nil {
			return storage.Message{}, false, err
		}
	}
	switch {
	case r.LastFor != "":
		return m.Last(r.LastFor)
	case r.NextFor != "":
		return m.Next(r.NextFor, max(from, 1))
	case r.StartTime != nil:
		return m.Next("", from)
	}
	return m.Get(r.Seq)
}

// conflictingDirect is conflicting for what direct gets know besides.
func conflictingDirect(r *api.MsgGetRequest) bool {
	last, next, multi := r.LastFor != "", r.NextFor != "", len(r.MultiLast) > 0
	return r.Batch < 0 || r.MaxBytes < 0 || last && (r.Batch > 0 || multi) || next && multi || r.UpToSeq != 0 && r.UpToTime != nil
}

func isZero(r *api.MsgGetRequest) bool {
	return !selects(r) && r.Batch == 0 && r.MaxBytes == 0 && len(r.MultiLast) == 0 && r.UpToSeq == 0 && r.UpToTime == nil
}
