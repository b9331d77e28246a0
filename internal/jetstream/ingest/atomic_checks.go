package ingest

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// create proposes a single write with the condition api.Absent as a transaction, because only that command understands
// the condition.
func (g *Handler) create(m *broker.Msg, w *publishWaiter) {
	switch {
	case !g.bucket:
		w.Done(nil, api.ErrConditionInvalid.With(api.Absent+" is a condition only for the keys of a bucket"))
	case !g.stream.Fits(proposalOf(m), 0):
		w.Done(nil, api.ErrAccountResourcesExceeded)
	default:
		g.stream.Propose(stream.EncodeTxn(nil, [][]byte{stream.AppendMember(nil, m.Subject, m.Header, m.Data)}), w)
	}
}

// check is a message of an atomic batch that stores nothing; see api.CheckOnly.
type check struct {
	subject   string
	condition []byte // nil if it checks nothing; clients detect an older server with such a message
	ofFilter  bool   // see api.NoPutsAfter
}

// parseCheck validates and authorizes a check. Its key is that of the expected subject header, because a sender may
// check keys to which it may not publish.
func (g *Handler) parseCheck(m *broker.Msg, h *stream.Header, at position) (c check, refused *api.Error) {
	c = check{subject: string(h.ExpectedSubject), condition: h.ExpectedSubjectSeq}
	_, c.ofFilter = stream.NoPutsAfter(c.condition)
	switch {
	case at.part || len(m.Data) > 0 || h.Marker != header.Value:
		return c, api.ErrConditionInvalid.With("a check stores nothing, so it cannot have a value or an operation")
	case h.MsgID != nil || h.ExpectedSeq != nil || h.ExpectedMsgID != nil || header.Has(h.Block, header.Lease):
		return c, api.ErrConditionInvalid.With("a message id, a lease or a condition on the whole bucket belongs on a write, not on a check")
	case c.subject == "" && c.condition == nil:
		return c, nil
	case !c.ofFilter && !stream.ValidCondition(c.condition):
		return c, api.ErrConditionInvalid.With(header.ExpectedSubjectSeq + " must be a revision or " + api.Absent)
	case c.subject == "":
		c.subject = m.Subject
	}
	// A mistyped subject would otherwise always be absent.
	valid := subject.ValidLiteral(c.subject) || c.ofFilter && subject.Valid(c.subject)
	if !valid || !api.SubjectsOverlap(g.stream.Config().Subjects, []string{c.subject}) {
		return c, api.ErrConditionInvalid.With(fmt.Sprintf("%.100q is not the subject of a key in this bucket; use $KV.BUCKET.KEY", c.subject))
	}
	if by := g.opts.Server.SenderOf(m); by.Restricted() && !by.MayRead(&api.StreamSource{Name: g.stream.Name()}, c.subject) {
		return c, api.ErrKeysDenied.With(fmt.Sprintf("the user may not read %q, so it cannot check it", c.subject))
	}
	return c, nil
}

// addCheck appends a check to its batch.
func (b *atomicBatches) addCheck(one *atomicBatch, m *broker.Msg, h *stream.Header, at position) *api.Error {
	c, refused := b.h.parseCheck(m, h, at)
	if refused != nil {
		return refused
	}
	one.checked++
	if c.condition == nil {
		return nil
	}
	if c.ofFilter && one.checksFilter { // The limit bounds the work of one command.
		return api.ErrConditionInvalid.With("a transaction can check only one filter")
	}
	one.checksFilter = one.checksFilter || c.ofFilter
	before := one.checks.size
	one.checks.add(c.subject, nil, c.condition)
	return b.hold(one, one.checks.size-before)
}
