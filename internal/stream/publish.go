package stream

import (
	"bytes"
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/planted"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// headerBytesMax bounds the header block of a stored message.
const headerBytesMax = 65535

// publish is one message on its way into the stream.
type publish struct {
	publishParts
	name    string // the subject, after the stream's transform
	parsed  *header.Parsed
	ttl     messageTTL
	rollup  rollup
	batched bool                 // it is a member of an atomic batch
	bare    bool                 // see KindBareBatch
	prior   storage.SubjectState // of the subject, before this message
	seq     uint64               // in a mirror, where the origin says; 0: the next one
	time    int64                // as seq

	scope     subject.Scope // the keys that the sender may write, if the message names a lease
	published bool          // a client wrote it to this stream; it is not copied, restored, scheduled or a marker of the server

	fits       bool // max_bytes has been applied to it; see checkCopiedBytes
	rewritten  bool // it takes the place of a mirrored message; see rewrite
	movedBytes int  // the size of that message, which may exceed the maximum value size

	defersEviction bool // the next configuration applies the size limit
}

// rollup says which earlier messages a new one replaces.
type rollup uint8

const (
	rollupNone rollup = iota
	rollupSubject
	rollupAll
)

// publish stores a message if nothing speaks against it.
func (a *apply) publish(parts publishParts, r *Result) error {
	return a.take(&publish{publishParts: parts}, r)
}

func (a *apply) take(p *publish, r *Result) error {
	if err := a.expireForWrite(p.publishParts, r); err != nil || r.Err != nil {
		return err
	}
	if a.moves(p) {
		return a.move(p, r)
	}
	if ok, err := a.admit(p, r); err != nil || !ok {
		return err
	}
	return a.store(p, r)
}

// admit reports whether a message is to be stored. If it is not, the result is complete.
func (a *apply) admit(p *publish, r *Result) (bool, error) {
	if a.set == nil {
		r.Err = api.ErrUnavailable
		return false, nil
	}
	a.prepare(p)
	p.published = true
	if r.Err = a.checkMessage(p); r.Err != nil {
		return false, nil
	}
	// Before the expectations: a publish that is sent again has succeeded, not lost.
	if seq, ok := a.duplicateOf(p); ok {
		r.Seq, r.Duplicate = seq, true
		return false, nil
	}
	p.prior, _ = a.tx.Subject(p.name)
	if r.Err = a.checkExpectations(p); r.Err != nil {
		return false, nil
	}
	if r.Err = a.checkEnds(p); r.Err != nil {
		return false, nil
	}
	if a.set.Config.AllowMsgCounter {
		if err := p.count(a.tx, r); err != nil || r.Err != nil {
			return false, err
		}
	}
	err := a.checkRoom(p, r)
	return err == nil && r.Err == nil, err
}

// prepare parses a message's header, and applies the stream's subject transform.
func (a *apply) prepare(p *publish) {
	if p.parsed == nil {
		p.parsed = &a.s.scratch
		*p.parsed = header.Parsed{}
	}
	if p.header != nil {
		p.header = header.WithoutStatus(p.header)
		p.parsed.Parse(p.header)
	}
	if p.name = string(p.subject); a.set.transform != nil {
		p.name = a.set.transform.apply(p.name, a.tx.State().LastSeq+a.ahead.msgs+1)
	}
}

// duplicateOf returns the sequence of the message with the same id in the duplicate window, if there is one.
func (a *apply) duplicateOf(p *publish) (seq uint64, ok bool) {
	if len(p.parsed.MsgID) == 0 {
		return 0, false
	}
	return a.s.dedup.find(p.parsed.MsgID, a.now()-int64(a.set.Config.DuplicateWindow))
}

// checkMessage validates a message against the stream's configuration, without looking at the stored messages.
func (a *apply) checkMessage(p *publish) *api.Error {
	c, m := &a.set.Config, p.parsed
	if m.Leased && p.published && a.set.leasable && a.s.leases.on(a.set) {
		p.takeScope()
	}
	switch {
	case len(m.BatchID) > 0 && !p.batched:
		return api.ErrAtomicDisabled
	case c.Sealed:
		return api.ErrSealed
	case c.Mirror != nil:
		return api.ErrUnavailable // The mirror is about to be promoted.
	case a.set.lacksWriter(p.header):
		return errNoWriter
	case c.MaxMsgSize >= 0 && a.chargedBytes(p) > max(int(c.MaxMsgSize), p.movedBytes):
		return api.ErrMessageExceedsMaximum
	case len(p.header) > headerBytesMax:
		return api.ErrHeaderExceedsMaximum
	}
	if err := p.checkCounter(c.AllowMsgCounter); err != nil {
		return err
	}
	if len(m.ExpectedStream) > 0 && string(m.ExpectedStream) != c.Name {
		return api.ErrExpectedStream
	}
	if len(m.TTL) > 0 {
		ttl, ok := parseTTL(m.TTL)
		if !ok {
			return api.ErrInvalidTTL
		}
		if !c.AllowMsgTTL {
			return api.ErrTTLDisabled
		}
		p.ttl = ttl
	}
	switch {
	case len(m.Schedule) > 0 && !c.AllowMsgSchedules:
		return api.ErrSchedulesDisabled
	case len(m.StreamSource) > 0:
		return api.ErrSourceHeaderNotAllowed
	}
	return p.parseRollup(c.AllowRollup)
}

func (p *publish) parseRollup(allowed bool) *api.Error {
	v := p.parsed.Rollup
	switch {
	case len(v) == 0:
	case !allowed:
		return api.ErrRollupFailed.With("rollup not permitted")
	case bytes.EqualFold(v, []byte("sub")):
		p.rollup = rollupSubject
	case bytes.EqualFold(v, []byte("all")):
		p.rollup = rollupAll
	default:
		return api.ErrRollupFailed.With(fmt.Sprintf("rollup value invalid: %q", v))
	}
	return nil
}

// checkExpectations checks the message's lease and its Nats-Expected-* headers (compare-and-swap) against the stream's
// current state.
func (a *apply) checkExpectations(p *publish) *api.Error {
	m := p.parsed
	if planted.ExpectedEarly.On() && len(a.s.events) > 0 && p.prior.Last >= a.s.events[0].Seq {
		return nil // The key's revision is from this same log entry, so a check at proposal time would not have seen it.
	}
	if refused := a.checkLease(p); refused != nil {
		return refused
	}
	if p.header != nil && a.s.locks.refusesClaim(p) {
		return api.ErrWrongLastSequence.With(p.prior.Last)
	}
	if len(m.ExpectedSubjectSeq) > 0 {
		last := a.lastOn(p)
		if planted.FenceIgnored.On() && len(m.ExpectedSubject) > 0 {
			return nil
		}
		if want, ok := parseUint(m.ExpectedSubjectSeq); !ok || want != last {
			return api.ErrWrongLastSequence.With(last)
		}
	} else if len(m.ExpectedSubject) > 0 {
		return api.ErrExpectedSubjectWithoutSequence
	}
	if len(m.ExpectedSeq) > 0 {
		last := a.tx.State().LastSeq + a.ahead.msgs
		if want, ok := parseUint(m.ExpectedSeq); !ok || want != last {
			return api.ErrWrongLastSequence.With(last)
		}
	}
	if len(m.ExpectedMsgID) > 0 && !bytes.Equal(m.ExpectedMsgID, a.s.lastID) {
		return api.ErrWrongLastMsgID.With(string(a.s.lastID))
	}
	return nil
}

// lastOn returns the last sequence of the subject that the message's expectation refers to, or 0 if that subject has no
// message.
func (a *apply) lastOn(p *publish) uint64 {
	if len(p.parsed.ExpectedSubject) > 0 {
		seq, _ := a.tx.LastSeq(string(p.parsed.ExpectedSubject), 0)
		return seq
	}
	return p.prior.Last
}

// checkRoom refuses what does not fit, where the policy is to discard new messages. An entry that
// makes room for itself, by history or rollup, fits.
func (a *apply) checkRoom(p *publish, r *Result) error {
	c := &a.set.Config
	size := storage.RecordSize(len(p.name), len(p.header), len(p.data))
	if a.allowance != nil {
		size = uint64(a.weigh(p.message()).Values)
	}
	if c.MaxBytes > 0 && size > uint64(c.MaxBytes) {
		// Storing it would remove everything, this message included.
		r.Err = api.ErrStoreFailed.With("maximum bytes exceeded")
		return nil
	}
	if c.Discard != api.DiscardNew {
		return nil
	}
	full := c.MaxMsgsPerSubject > 0 && p.prior.Msgs >= uint64(c.MaxMsgsPerSubject)
	fullThen := full || c.MaxMsgsPerSubject > 0 && p.prior.Msgs+a.ahead.subjects[p.name] >= uint64(c.MaxMsgsPerSubject)
	if fullThen && c.DiscardNewPerSubject && p.rollup == rollupNone {
		r.Err = api.ErrStoreFailed.With("maximum messages per subject exceeded")
		return nil
	}
	if c.MaxMsgs <= 0 && c.MaxBytes <= 0 {
		return nil
	}
	st := a.tx.State()
	st.Msgs, st.Bytes = st.Msgs+a.ahead.msgs, a.usedBytes()+a.ahead.bytes
	evicts := full || p.rollup == rollupAll || p.rollup == rollupSubject && p.prior.Msgs > 0
	if c.MaxMsgs > 0 && st.Msgs >= uint64(c.MaxMsgs) && !evicts {
		r.Err = api.ErrStoreFailed.With("maximum messages exceeded")
		return nil
	}
	if c.MaxBytes <= 0 || p.fits || st.Bytes+size <= uint64(c.MaxBytes) {
		return nil
	}
	over, freed := st.Bytes+size-uint64(c.MaxBytes), uint64(0)
	if evicts && a.ahead.subjects[p.name] == 0 { // Else the batch has counted on that room already.
		var err error
		if freed, err = a.freedBy(p, full, over); err != nil {
			return err
		}
	}
	if freed < over {
		r.Err = api.ErrStoreFailed.With("maximum bytes exceeded")
	}
	return nil
}

// freedBy is how many bytes the message removes by history or rollup, counted as far as enough.
func (a *apply) freedBy(p *publish, full bool, enough uint64) (freed uint64, err error) {
	if p.rollup == rollupAll {
		return a.tx.State().Bytes, nil
	}
	evicted := p.prior.Msgs
	if p.rollup == rollupNone {
		evicted = 0
		if full {
			evicted = p.prior.Msgs + 1 - uint64(a.set.Config.MaxMsgsPerSubject)
		}
	}
	a.tx.SubjectSeqs(p.name, 0, func(seq uint64) bool {
		if evicted == 0 || freed >= enough {
			return false
		}
		evicted--
		var m storage.Message
		if m, err = a.tx.Load(seq); err != nil {
			err = fmt.Errorf("stream: load message %d: %w", seq, err)
			return false
		}
		freed += uint64(a.weigh(&m).Values)
		return true
	})
	return freed, err
}

// store writes the message, with all that follows from it.
func (a *apply) store(p *publish, r *Result) error {
	defer a.retainer.stored()
	if err := a.endOvertaken(p); err != nil {
		return err
	}
	if err := a.inheritTTL(p); err != nil {
		return err
	}
	st := a.tx.State()
	msg := storage.Message{
		Seq:     st.LastSeq + 1,
		Time:    max(a.stamp, st.LastTime+1),
		Subject: p.name,
		Header:  p.header,
		Data:    p.data,
	}
	if p.seq != 0 {
		msg.Seq, msg.Time = p.seq, max(p.time, st.LastTime+1)
	}
	if a.unwanted(p.name) {
		return a.pass(p, r, &msg)
	}
	a.setExpiry(&msg, p.ttl)
	if err := p.put(a, &msg); err != nil {
		return err
	}
	a.s.written.Add(msg.Size())
	a.attachKey(p)
	a.s.locks.touch(p.name)
	a.rememberID(p.parsed.MsgID, &msg)
	r.Seq = msg.Seq
	if again := a.set.republish.make(&msg, p.prior.Last); again != nil {
		r.Republish = append(r.Republish, again)
	}
	if err := a.noteSchedule(p, msg.Seq); err != nil || p.rewritten || p.defersEviction {
		return err
	}
	return a.trimTotals()
}

// put appends the message and removes those that it replaces.
func (p *publish) put(a *apply, msg *storage.Message) (err error) {
	a.s.events = append(a.s.events, Event{Seq: msg.Seq, Subject: p.name})
	a.s.observers.changes.store(p, msg)
	a.account(msg, 1)
	a.moved.stored += msg.Size()
	a.s.large.stored(msg.Size())
	a.purged = a.purged || (p.rollup != rollupNone || len(p.parsed.Rollup) > 0) && isExplicitPurge(p.header)
	a.indexStored(msg, p.prior.Last)
	if tx, ok := a.tx.(storage.Overwriter); ok && p.prior.Msgs == 1 && p.rollup == rollupNone && a.set.Config.MaxMsgsPerSubject == 1 {
		a.s.events = append(a.s.events, Event{Seq: p.prior.Last, Subject: p.name, Removed: true})
		a.unaccount(p.prior.Last)
		err = tx.Overwrite(*msg)
	} else if err = a.tx.Append(*msg); err == nil {
		err = a.makeRoom(p, msg.Seq)
	}
	if err != nil {
		return fmt.Errorf("stream: store message %d: %w", msg.Seq, err)
	}
	return nil
}

// makeRoom removes the older messages that the new one replaces.
func (a *apply) makeRoom(p *publish, seq uint64) error {
	why := reason{replacing: p.name}
	why.reported = p.rollup != rollupNone && a.logsRollup(p) || p.rollup == rollupNone && a.trimsLate(p)
	switch p.rollup {
	case rollupSubject:
		if subject.HasWildcard(p.name) { // A wildcard rollup purges many keys with one message.
			_, err := a.removeFirst([]string{p.name}, seq, 1<<63, stepBudget{}, why)
			return err
		}
		return a.removeSubjectBelow(p.name, seq, why)
	case rollupAll:
		return a.removeBelow(seq, why)
	}
	return a.trimHistory(p, why)
}

// trimHistory removes what the message pushes out of its subject's history.
func (a *apply) trimHistory(p *publish, why reason) error {
	n, have := a.set.Config.MaxMsgsPerSubject, p.prior.Msgs+1
	switch {
	case n <= 0 || have <= uint64(n):
		return nil
	case have == uint64(n)+1:
		return a.remove(p.prior.First, p.name, why)
	}
	return a.trimSubject(p.name, have-uint64(n), why)
}

// rememberID keeps what later publishes are compared with: the last id, and the ids of the
// deduplication window.
func (a *apply) rememberID(id []byte, msg *storage.Message) {
	if !bytes.Equal(id, a.s.lastID) {
		a.s.lastID = bytes.Clone(id)
		if len(id) > 0 {
			a.tx.SetAux(auxLastID, id)
		} else {
			a.tx.DeleteAux(auxLastID)
		}
	}
	if len(id) > 0 && a.set.Config.DuplicateWindow > 0 {
		a.s.dedup.add(a.tx, id, msg.Seq, msg.Time)
	}
}

// isInteger reports whether b is a decimal integer of any size, perhaps with a sign.
func isInteger(b []byte) bool {
	if len(b) > 0 && (b[0] == '+' || b[0] == '-') {
		b = b[1:]
	}
	for _, c := range b {
		if c < '0' || c > '9' {
			return false
		}
	}
	return len(b) > 0
}
