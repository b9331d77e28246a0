package lsm

import (
	"bytes"
	"encoding/binary"
	"errors"
	"fmt"

	"github.com/cockroachdb/pebble/v2"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/search"
)

// writing is a change to the keys of one number: a batch whose reads see what it holds, and the
// summary that goes with it. An error that a read meets makes the change impossible to commit.
type writing struct {
	keyed
	db    *database
	batch *pebble.Batch
	aux   *auxWrites // not in batch yet; nil until the first one
	bulk  int64      // bytes written below storage.AuxBulk
	st    *state
	err   error

	current currentSubject
	scratch [128]byte // for a key or a short value, until the batch has copied it

	loaded *storage.Message // by the last Load, so that a Remove of it need not read it again

	subjectRun, messageRun run
	lastLookup             uint64 // of a message

	committed uint64                    // the last sequence before the change
	deferred  map[string]deferredRecord // by key; in neither batch nor aux
}

// begin starts a change to a state.
func (d *database) begin(k keyed, st *state) *writing {
	copied := *st
	return &writing{keyed: k, db: d, batch: d.NewIndexedBatch(), st: &copied, committed: st.LastSeq}
}

// view starts a read within the change, which ends with done.
func (t *writing) view() *view {
	t.writeSubject()
	return t.viewWithoutSubjects()
}

// viewWithoutSubjects is view for a read that needs no subject's record.
func (t *writing) viewWithoutSubjects() *view {
	return &view{keyed: t.keyed, db: t.db, r: t.batch, st: t.st}
}

func (t *writing) done(v *view) error {
	err := v.close()
	t.fail(err)
	return err
}

func (t *writing) fail(err error) {
	if err != nil && t.err == nil {
		t.err = t.db.explain(err)
	}
}

func (t *writing) set(key, value []byte) { t.fail(t.batch.Set(key, value, nil)) }
func (t *writing) delete(key []byte)     { t.fail(t.batch.Delete(key, nil)) }

// messageKey returns a key that is valid until the next use of scratch.
func (t *writing) messageKey(seq uint64) []byte {
	return binary.BigEndian.AppendUint64(t.appendKind(t.scratch[:0], kindMessage), seq)
}

// setMessage encodes a message directly into the batch.
func (t *writing) setMessage(m *storage.Message) {
	key := t.messageKey(m.Seq)
	head := appendMessageHead(key[len(key):], m)
	op := t.batch.SetDeferred(len(key), len(head)+len(m.Data))
	copy(op.Key, key)
	copy(op.Value[copy(op.Value, head):], m.Data)
	t.fail(op.Finish())
	t.db.sizes.add(t.keyed, m)
}

// Append stores a message.
func (t *writing) Append(m storage.Message) error {
	switch {
	case m.Seq <= t.st.LastSeq:
		return fmt.Errorf("storage: cannot append sequence %d: it must be greater than the last sequence, %d", m.Seq, t.st.LastSeq)
	case m.Time <= t.st.LastTime && t.st.LastTime != 0:
		return fmt.Errorf("storage: cannot append sequence %d: its timestamp %d must be later than the previous one, %d", m.Seq, m.Time, t.st.LastTime)
	case m.Expires < storage.NeverExpires:
		return fmt.Errorf("storage: cannot append sequence %d: invalid expiry time %d", m.Seq, m.Expires)
	}
	t.setMessage(&m)
	if m.Expires > 0 {
		t.set(t.expiry(m.Expires, m.Seq), nil)
		t.st.expiry.add(m.Expires, m.Seq)
	}
	t.remember(&m)
	if t.st.Msgs == 0 {
		t.st.FirstSeq, t.st.FirstTime = m.Seq, m.Time
	}
	t.st.Msgs++
	t.st.Bytes += m.Size()
	t.st.LastSeq, t.st.LastTime = m.Seq, m.Time
	return t.err
}

// remember adds a sequence to its subject. First and last stand in the subject's state; a history
// is kept only while there are more.
func (t *writing) remember(m *storage.Message) {
	subject, seq := m.Subject, m.Seq
	s, ok := t.subject(subject)
	switch {
	case !ok:
		s.First = seq
		t.st.Subjects++
	case s.Msgs == 2:
		prefix := t.history(subject)
		t.set(binary.BigEndian.AppendUint64(prefix, s.First), nil)
		t.set(binary.BigEndian.AppendUint64(prefix, s.Last), nil)
		fallthrough
	case s.Msgs > 2:
		t.set(binary.BigEndian.AppendUint64(t.history(subject), seq), nil)
	}
	s.Last, s.plainTime = seq, 0
	if m.Header == nil {
		s.plainTime = m.Time
	}
	s.Msgs++
	t.setSubject(s)
}

// forget takes a sequence from its subject.
func (t *writing) forget(subject string, seq uint64) {
	s, ok := t.subject(subject)
	if !ok {
		t.fail(&storage.CorruptError{Path: t.db.dir, Detail: fmt.Sprintf("message %d has an unknown subject: %s", seq, subject)})
		return
	}
	if seq == s.Last {
		s.plainTime = 0
	}
	s.Msgs--
	switch {
	case s.Msgs == 0:
		s = subjectRecord{}
		t.st.Subjects--
	case s.Msgs == 1 && seq == s.First:
		s.First = s.Last
	case s.Msgs == 1:
		s.Last = s.First
	default:
		prefix := t.history(subject)
		t.delete(binary.BigEndian.AppendUint64(prefix, seq))
		v := t.viewWithoutSubjects()
		if seq == s.First && v.seek(binary.BigEndian.AppendUint64(prefix, seq), prefix) {
			s.First = lastSeqOf(v.point.Key())
		}
		if seq == s.Last && v.seekBelow(binary.BigEndian.AppendUint64(prefix, seq), prefix) {
			s.Last = lastSeqOf(v.point.Key())
		}
		_ = t.done(v) // Commit fails if this did.
		if s.Msgs == 2 {
			t.delete(binary.BigEndian.AppendUint64(prefix, s.First))
			t.delete(binary.BigEndian.AppendUint64(prefix, s.Last))
		}
	}
	t.setSubject(s)
}

// message loads a message; it returns nil if there is none.
func (t *writing) message(seq uint64) (*storage.Message, error) {
	if t.loaded != nil && t.loaded.Seq == seq {
		return t.loaded, nil
	}
	v := t.viewWithoutSubjects()
	t.noteLookup(seq)
	key := t.messageKey(seq)
	t.loaded = v.messageRecord(key, t.messageRun.get(v, key))
	return t.loaded, t.done(v)
}

func (t *writing) noteLookup(seq uint64) {
	t.messageRun.note(t.nearLastMessage(seq))
	t.lastLookup = seq
}

// Remove deletes a message.
func (t *writing) Remove(seq uint64) (bool, error) {
	isLoaded := t.loaded != nil && t.loaded.Seq == seq
	if !isLoaded && t.current.has(seq) {
		if size := t.db.sizes.size(t.keyed, seq); size > 0 {
			t.noteLookup(seq) // seekFirst is faster during a run.
			return t.remove(seq, t.current.name, size, 0)
		}
	}
	m, err := t.message(seq)
	if err != nil || m == nil {
		return false, err
	}
	return t.remove(seq, m.Subject, m.Size(), m.Expires)
}

// remove deletes a message that exists.
func (t *writing) remove(seq uint64, subject string, size uint64, expires int64) (bool, error) {
	t.loaded = nil
	t.delete(t.messageKey(seq))
	if expires > 0 {
		t.delete(t.expiry(expires, seq))
		t.st.expiry.remove(seq)
	}
	t.forget(subject, seq)
	t.st.Msgs--
	t.st.Bytes -= size
	if seq == t.st.FirstSeq {
		t.seekFirst(t.skipHoles(seq + 1))
	} else {
		t.st.holes.add(seq, size)
	}
	return t.err == nil, t.err
}

// seekFirst looks for the first message at or above seq.
func (t *writing) seekFirst(seq uint64) {
	t.st.FirstSeq, t.st.FirstTime = t.st.LastSeq+1, 0
	if t.st.Msgs == 0 {
		return
	}
	// During a run the first message is usually close, and the next one that the change needs.
	for end := seq + runFirstProbes; seq < end && t.messageRun.active(); seq++ {
		m, err := t.message(seq)
		if err != nil { // Commit fails.
			return
		}
		if m != nil {
			t.st.FirstSeq, t.st.FirstTime = seq, m.Time
			return
		}
	}
	v := t.view()
	c := &seqCursor{v: v, it: v.over(kindMessage)}
	if c.Seek(seq) {
		t.st.FirstSeq, t.st.FirstTime = c.Seq(), c.time()
	}
	_ = t.done(v) // Commit fails if this did.
}

// SkipTo raises the last sequence.
func (t *writing) SkipTo(seq uint64) error {
	if seq < t.st.LastSeq {
		return fmt.Errorf("storage: cannot skip to sequence %d: the last sequence is already %d", seq, t.st.LastSeq)
	}
	t.setLast(seq, t.st.LastTime)
	return nil
}

func (t *writing) setLast(seq uint64, time int64) {
	t.st.LastSeq, t.st.LastTime = seq, time
	if t.st.Msgs == 0 {
		t.st.FirstSeq = seq + 1
	}
}

// write writes the change, with its position, to the database.
func (t *writing) write(at storage.Applied) error {
	at.Conf = bytes.Clone(at.Conf)
	t.st.applied = at
	t.writeSubject()
	t.set(t.kind(kindState), encodeState(t.st))
	t.endRuns()
	if t.err != nil {
		return t.err
	}
	if t.aux != nil {
		return t.applyWithAux()
	}
	return t.db.apply(t.batch)
}

// endRuns closes the iterators over the batch, which must precede its commit or release.
func (t *writing) endRuns() { t.fail(errors.Join(t.subjectRun.end(), t.messageRun.end())) }

func (t *writing) release() error {
	t.endRuns()
	t.aux.release()
	t.aux = nil
	return t.batch.Close()
}

// tx is a change to an engine.
type tx struct {
	*writing
	e     *Engine
	ended bool
}

var _ storage.Tx = (*tx)(nil)

// Begin implements storage.Engine.
func (e *Engine) Begin() storage.Tx {
	e.change.Lock()
	g := e.current.Load()
	return &tx{writing: e.db.begin(g.keyed, g.st), e: e}
}

// Erase implements storage.Tx. Only a sweep removes the bytes, because a compaction for each message could rewrite the
// database many times a day.
func (t *tx) Erase(seq uint64) (bool, error) { return t.Remove(seq) }

// Commit implements storage.Tx.
func (t *tx) Commit(at storage.Applied) error {
	e := t.e
	defer t.Discard()
	if e.closed.Load() {
		return errClosed
	}
	if err := errors.Join(t.err, e.Err()); err != nil {
		return err
	}
	size := int64(t.size())
	if err := t.write(at); err != nil {
		return err
	}
	old := e.current.Load()
	e.current.Store(&generation{keyed: old.keyed, st: t.st, users: old.users})
	e.db.backlog.total.Add(max(0, int64(old.st.Bytes)-int64(t.st.Bytes))) // Only a flush lets their space return.
	e.unflushed.add(at.Index, size, e.db.flushes.Load())
	e.dirty.Add(size)
	return nil
}

// Discard implements storage.Tx. After Commit it does nothing.
func (t *tx) Discard() {
	if t.ended {
		return
	}
	t.ended = true
	if st := t.e.current.Load().st; st != t.st {
		clear(st.holes.words) // It may list the removals that are being discarded.
	}
	_ = t.release() // It only gives memory back.
	t.e.change.Unlock()
}

// The reads of a change.

func (t *tx) State() storage.State     { return t.st.State }
func (t *tx) Applied() storage.Applied { return t.st.applied }
func (t *tx) Err() error               { return errors.Join(t.err, t.e.Err()) }

func (t *tx) Load(seq uint64) (storage.Message, error) {
	m, err := t.message(seq)
	if err != nil {
		return storage.Message{}, err
	}
	if m == nil {
		return storage.Message{}, storage.ErrNotFound
	}
	return *m, nil
}

func (t *tx) Subjects(filters []string, after string, fn func(string, storage.SubjectState) bool) {
	v := t.view()
	defer t.done(v)
	v.subjects(filters, after, fn)
}

// SubjectsThrough implements storage.SubjectBounder.
func (t *tx) SubjectsThrough(filters []string, after, last string, fn func(string, storage.SubjectState) bool) {
	v := t.view()
	defer t.done(v)
	w := search.Walk(filters, after, func() search.SubjectCursor {
		return &subjectCursor{v: v, it: v.iter(v.kind(kindSubject), v.text(kindSubject, last+"\x00"))}
	})
	for w.Next() {
		if v.err != nil || !fn(w.Key(), w.State()) {
			return
		}
	}
}

func (t *tx) SubjectSeqs(subject string, from uint64, fn func(uint64) bool) {
	s, ok := t.Subject(subject)
	if !ok {
		return
	}
	v := t.view()
	defer t.done(v)
	v.seqsOf(subject, s, from, fn)
}

func (t *tx) LastSeq(filter string, upTo uint64) (uint64, bool) {
	v := t.view()
	seq, ok := search.LastSeq(v, filter, upTo)
	return seq, t.done(v) == nil && ok
}

func (t *tx) NextSeq(filters []string, from uint64) (uint64, string, bool) {
	v := t.view()
	seq, subject, ok := search.NextSeq(v, filters, from)
	return seq, subject, t.done(v) == nil && ok
}

func (t *tx) Count(filters []string, from uint64, lastOnly bool) uint64 {
	v := t.view()
	n := search.Count(v, filters, from, lastOnly)
	_ = t.done(v) // Commit fails if this did.
	return n
}

func (t *tx) SeqAtTime(at int64) uint64 {
	v := t.view()
	seq := v.firstAt(at)
	_ = t.done(v) // Commit fails if this did.
	return seq
}

func (t *tx) NextExpiry() (uint64, int64, bool) {
	x := &t.st.expiry
	if !x.known {
		v := t.view()
		seq, at, ok := v.nextExpiry(x.at, x.seq)
		if t.done(v) != nil {
			return 0, 0, false
		}
		*x = expiry{known: true, there: ok, at: at, seq: seq}
	}
	if !x.there {
		return 0, 0, false
	}
	return x.seq, x.at, true
}

func (t *tx) Aux(key string) ([]byte, bool) {
	if r, ok := t.deferred[key]; ok {
		value, err := t.appendDeferred(nil, r)
		t.fail(err)
		return value, err == nil
	}
	t.showAux(key)
	v := t.view()
	value := v.get(t.text(kindAux, key))
	return value, t.done(v) == nil && value != nil
}

func (t *tx) AuxRange(prefix string, fn func(string, []byte) bool) { t.AuxFrom(prefix, "", fn) }

func (t *tx) AuxFrom(prefix, from string, fn func(string, []byte) bool) {
	t.showDeferred(prefix)
	t.showAux(prefix)
	v := t.view()
	defer t.done(v)
	v.auxRange(prefix, from, fn)
}
