package lsm

import "github.com/cleatkv/cleat/internal/storage"

// currentSubject is the subject that a change looked up last, with its latest record.
//
// A put looks its subject up several times, and each lookup could search every table. An overwrite also changes the
// record twice, so the batch gets it only when the change turns to another subject, searches or commits.
type currentSubject struct {
	name    string
	key     []byte // empty until a lookup has succeeded
	record  subjectRecord
	exists  bool
	changed bool // the batch has an older record
}

// has reports whether seq is known to be a message of the subject.
func (c *currentSubject) has(seq uint64) bool {
	return c.exists && (seq == c.record.First || seq == c.record.Last)
}

// Subject looks up a subject within the change.
func (t *writing) Subject(subject string) (storage.SubjectState, bool) {
	s, ok := t.subject(subject)
	return s.SubjectState, ok
}

// subject looks up a subject, and makes it the current one.
func (t *writing) subject(subject string) (subjectRecord, bool) {
	c := &t.current
	if len(c.key) > 0 && c.name == subject {
		return c.record, c.exists
	}
	v := t.view()
	t.subjectRun.note(subject > c.name)
	key := append(t.appendKind(c.key[:0], kindSubject), subject...)
	s, ok := v.subjectRecord(key, t.subjectRun.get(v, key))
	if t.done(v) != nil {
		*c = currentSubject{}
		return s, false
	}
	*c = currentSubject{name: subject, key: key, record: s, exists: ok}
	return s, ok
}

// setSubject replaces the record of the current subject. A record without messages deletes it.
func (t *writing) setSubject(s subjectRecord) {
	c := &t.current
	c.record, c.exists, c.changed = s, s.Msgs > 0, true
}

// writeSubject brings the batch up to date with the current subject.
func (t *writing) writeSubject() {
	c := &t.current
	switch {
	case !c.changed:
	case c.exists:
		t.set(c.key, appendSubjectRecord(t.scratch[:0], c.record))
	default:
		t.delete(c.key)
	}
	c.changed = false
}
