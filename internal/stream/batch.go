package stream

import (
	"bytes"
	"cmp"
	"encoding/binary"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// AppendMember appends a message to the body of an atomic batch.
func AppendMember(b []byte, subject string, header, data []byte) []byte {
	size := messageLen(subject, header, data)
	return appendMessage(binary.AppendUvarint(b, uint64(size)), subject, header, data)
}

// EncodeBatch returns the command that stores the messages in body atomically. AppendMember builds the body,
// which may be in several pieces.
func EncodeBatch(body ...[]byte) []byte { return encodeBatch(KindBatch, body) }

func encodeBatch(kind Kind, body [][]byte) []byte {
	return bytes.Join(append([][]byte{{byte(kind)}}, body...), nil)
}

func decodeBatch(b []byte) (all []publishParts, err error) {
	for len(b) > 0 {
		var one []byte
		if one, b, err = takeBytes(b); err != nil {
			return nil, err
		}
		p, err := decodePublish(one)
		if err != nil {
			return nil, err
		}
		all = append(all, p)
	}
	if len(all) == 0 {
		return nil, errCommand
	}
	return all, nil
}

// ahead tracks the effects that the already validated members of an atomic batch will have. The whole batch is
// validated before any member is stored, because a change to the engine cannot be rolled back.
type ahead struct {
	msgs, bytes uint64
	subjects    map[string]uint64 // messages
	ids         map[string]bool
}

// applyBatch stores all messages of a batch, or none if one of them is rejected or a check fails.
func (a *apply) applyBatch(kind Kind, checks, parts []publishParts, r *Result) error {
	switch {
	case a.set == nil:
		r.Err = api.ErrUnavailable
		return nil
	case kind != KindTxn && !a.set.Config.AllowAtomicPublish:
		r.Err = api.ErrAtomicDisabled
		return nil
	}
	for _, p := range parts {
		if err := a.expireForWrite(p, r); err != nil || r.Err != nil {
			return err
		}
	}
	if err := a.expireForChecks(checks, r); err != nil || r.Err != nil {
		return err
	}
	all := make([]publish, len(parts))
	a.ahead = ahead{subjects: make(map[string]uint64), ids: make(map[string]bool)}
	defer func() { a.ahead = ahead{} }()
	for i := range parts {
		all[i] = publish{publishParts: parts[i], parsed: new(header.Parsed), batched: true, published: true}
		all[i].bare = kind != KindBatch && !header.Has(parts[i].header, header.BatchID)
		if err := a.checkBatchMember(kind, &all[i], r); err != nil {
			return err
		}
		if r.Err != nil && planted.BatchInPart.On() {
			all = all[:i]
			break
		}
		if r.Err != nil {
			return nil
		}
	}
	for _, c := range checks { // After the writes, so that a repeated transaction is a duplicate and not a conflict.
		if err := a.checkCondition(string(c.subject), c.data, r); err != nil || r.Err != nil {
			return err
		}
	}
	a.ahead = ahead{}
	for i := range all {
		p, one := &all[i], Result{}
		p.prior, _ = a.tx.Subject(p.name)
		if a.set.Config.AllowMsgCounter {
			if err := p.count(a.tx, &one); err != nil || one.Err != nil {
				return cmp.Or(err, errCommand) // Unreachable: the batch was validated against this same state.
			}
		}
		if err := a.store(p, &one); err != nil {
			return err
		}
		r.Seq, r.Value = one.Seq, one.Value
		if one.Republish != nil {
			r.Republish = append(r.Republish, one.Republish...)
		}
	}
	return nil
}

// checkBatchMember checks whether a message can be stored after the earlier members of its batch.
func (a *apply) checkBatchMember(kind Kind, p *publish, r *Result) error {
	a.prepare(p)
	if p.bare {
		p.header = withoutConditions(p.header) // p.parsed still has the conditions.
	}
	r.Err = a.checkMessage(p)
	if r.Err != nil {
		return nil
	}
	id := string(p.parsed.MsgID)
	if _, ok := a.duplicateOf(p); ok || id != "" && a.ahead.ids[id] {
		r.Err = api.ErrAtomicDuplicateID
		return nil
	}
	if len(p.parsed.ExpectedMsgID) > 0 {
		r.Err = api.ErrAtomicUnsupportedHeader.With(header.ExpectedMsgID)
		return nil
	}
	about := p.name
	if len(p.parsed.ExpectedSubject) > 0 {
		about = string(p.parsed.ExpectedSubject)
	}
	if len(p.parsed.ExpectedSubjectSeq) > 0 && a.ahead.writes(about) {
		r.Err = api.ErrWrongLastSequenceConstant // The batch has written this subject, and the client cannot know that sequence.
		return nil
	}
	p.prior, _ = a.tx.Subject(p.name)
	if kind == KindTxn && string(p.parsed.ExpectedSubjectSeq) == api.Absent {
		if about != p.name { // Only checks are authorized to read other keys.
			r.Err = api.ErrConditionInvalid.With("a write can require only its own key to be absent; use a check")
			return nil
		}
		if err := a.checkCondition(about, p.parsed.ExpectedSubjectSeq, r); err != nil || r.Err != nil {
			return err
		}
		p.parsed.ExpectedSubjectSeq, p.parsed.ExpectedSubject = nil, nil
	}
	r.Err = a.checkExpectations(p)
	if r.Err != nil {
		return nil
	}
	r.Err = a.checkEnds(p)
	if r.Err != nil {
		return nil
	}
	if a.set.Config.AllowMsgCounter {
		trial, counted := *p, new(Result) // Earlier members do not affect whether the increment is valid.
		err := trial.count(a.tx, counted)
		r.Err = counted.Err
		if err != nil || r.Err != nil {
			return err
		}
	}
	if err := a.checkRoom(p, r); err != nil || r.Err != nil {
		return err
	}
	a.ahead.msgs++
	a.ahead.bytes += storage.RecordSize(len(p.name), len(p.header), len(p.data))
	a.ahead.subjects[p.name]++
	if id != "" {
		a.ahead.ids[id] = true
	}
	return nil
}

// writes reports whether an earlier message of the atomic batch has a subject that matches pattern.
func (h *ahead) writes(pattern string) bool {
	if !subject.HasWildcard(pattern) {
		return h.subjects[pattern] > 0
	}
	for s := range h.subjects { // order: any will do
		if subject.Match(pattern, s) {
			return true
		}
	}
	return false
}

func (a *apply) batchCommand(kind Kind, body []byte, r *Result) error {
	all, err := decodeBatch(body)
	if err != nil {
		return err
	}
	return a.applyBatch(kind, nil, all, r)
}
