package stream

import (
	"encoding/binary"
	"fmt"
	"slices"
	"strconv"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// EncodeTxn returns the command that stores the writes if all conditions hold. Both parts may be in several pieces.
func EncodeTxn(checks, writes [][]byte) []byte {
	var size uint64
	for _, piece := range checks {
		size += uint64(len(piece))
	}
	return encodeBatch(KindTxn, slices.Concat([][]byte{binary.AppendUvarint(nil, size)}, checks, writes))
}

func decodeTxn(body []byte) (checks, writes []publishParts, err error) {
	first, rest, err := takeBytes(body)
	if err == nil && len(first) > 0 {
		checks, err = decodeBatch(first)
	}
	if err == nil && len(rest) > 0 {
		writes, err = decodeBatch(rest)
	}
	return checks, writes, err
}

// ValidCondition reports whether a text is a revision or api.Absent.
func ValidCondition(text []byte) bool {
	_, ok := parseUint(text)
	return ok || string(text) == api.Absent
}

// applyTxn applies a KindTxn command. Without writes, its result has the revision at which the checks held.
func (a *apply) applyTxn(body []byte, r *Result) error {
	checks, writes, err := decodeTxn(body)
	if err != nil {
		return err
	}
	renumber(writes)
	if err = a.applyBatch(KindTxn, checks, writes, r); err == nil && r.Err == nil && len(writes) == 0 {
		r.Seq = a.tx.State().LastSeq
	}
	return err
}

// renumber gives the writes the headers of a batch without checks. Mirrors and watchers find the start of a transaction
// by the sequence header, and its end by the commit header.
func renumber(writes []publishParts) {
	for i := range writes {
		w := &writes[i]
		n, ok := parseUint(header.Get(w.header, header.BatchSequence))
		if !ok {
			continue // See KindBareBatch.
		}
		if n != uint64(i+1) {
			w.header = header.Replace(w.header, header.BatchSequence, strconv.Itoa(i+1))
		}
		if i == len(writes)-1 && header.Get(w.header, header.BatchCommit) == nil {
			w.header = header.Set(w.header, header.BatchCommit, "1")
		}
	}
}

// expireForChecks is expireForWrite for the keys of checks.
func (a *apply) expireForChecks(checks []publishParts, r *Result) error {
	for i := 0; i < len(checks) && r.Err == nil && a.overdue(); i++ {
		if _, ofFilter := NoPutsAfter(checks[i].data); ofFilter {
			continue // An overdue value causes only a conflict.
		}
		key := checks[i].subject
		if err := a.expireForWrite(publishParts{subject: key, header: header.Add(nil, header.ExpectedSubject, string(key))}, r); err != nil {
			return err
		}
	}
	return nil
}

// checkCondition sets r.Err unless a subject satisfies a condition; see ValidCondition and NoPutsAfter.
func (a *apply) checkCondition(name string, condition []byte, r *Result) error {
	if revision, ok := NoPutsAfter(condition); ok {
		return a.checkNoPuts(name, revision, r)
	}
	state, _ := a.tx.Subject(name)
	want, holds := parseUint(condition)
	switch {
	case string(condition) != api.Absent:
		holds = holds && want == state.Last
	case state.Msgs == 0:
		holds = true
	default:
		m, err := a.tx.Load(state.Last)
		if err != nil {
			return fmt.Errorf("stream: load message %d: %w", state.Last, err)
		}
		marker := header.MarkerOf(m.Header)
		holds = marker == header.Delete || marker == header.Purge
	}
	if !holds {
		r.Err = api.ErrWrongLastSequence.With(state.Last)
	}
	return nil
}
