package consumer

import (
	"cmp"
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/changelog"
	"github.com/cleatkv/cleat/internal/subject"
)

// first holds a frozen (point-in-time) view of the stream, taken when the consumer was created. A watch reads its
// initial values from this view. Otherwise a key that is overwritten before its delivery could be missing from them:
// the client counts deliveries to find the end of the initial values, and would count a later message instead of that
// key.
//
//	        next              until
//	|.......|################|+++++++++++++++++>
//	 passed   frozen view:     current stream:
//	          first.cursor     source.cursor
type first struct {
	held   storage.Frozen // nil after Consumer.PackListing
	cursor Cursor         // reads held, which never changes
	expiry int64          // when the view is released, in Unix nanoseconds
	sent   int            // the bytes that were delivered since expiry was set

	// overwritten lists, in order, the initial values that a resumed watcher does not find in held any more. One without
	// a subject is in held's archive.
	overwritten []storage.Message
	packed      packedListing // continues overwritten
}

func (f *first) pending() uint64 {
	return f.cursor.Pending() + uint64(len(f.overwritten)) + f.packed.count
}

func (f *first) position() uint64 {
	if len(f.overwritten) > 0 {
		return min(f.cursor.Position(), f.overwritten[0].Seq)
	}
	return f.cursor.Position()
}

func (f *first) advance(seq uint64) {
	if len(f.overwritten) > 0 && f.overwritten[0].Seq == seq {
		f.overwritten, f.cursor.next = f.overwritten[1:], max(f.cursor.next, seq+1)
		if len(f.overwritten) == 0 && f.packed.count > 0 {
			f.overwritten = f.packed.pop()
		}
	} else {
		f.cursor.Advance(seq)
	}
}

// firstMax is how long a slow client may take to read each firstStep bytes of its initial values from the frozen view of
// the stream. After that, the view is released and the remaining values come from the current stream. An account's quota
// can end a view earlier; see Consumer.ExpireFirstView.
const (
	firstMax  = 5 * time.Minute
	firstStep = 1 << 20
)

// count postpones the view's expiry as its client makes progress.
func (f *first) count(bytes int, now int64) {
	f.sent += bytes
	if f.sent >= firstStep {
		f.sent, f.expiry = 0, now+int64(firstMax)
	}
}

// HoldsFirst reports whether an unreplicated consumer must read its initial values from a frozen (point-in-time) view
// of the stream. A watch of one key need not, because it has only one initial value.
func HoldsFirst(cfg *api.ConsumerConfig) bool {
	if cfg.AckPolicy != api.AckNone || cfg.DeliverPolicy == api.DeliverNew {
		return false
	}
	return cfg.DeliverPolicy != api.DeliverLastPerSubject || len(cfg.FilterSubjects) > 1 || subject.HasWildcard(cmp.Or(cfg.FilterSubject, ">"))
}

// HoldsFirstView reports whether the consumer has a frozen view of its initial values.
func (c *Consumer) HoldsFirstView() bool { return c.source.first != nil && c.source.first.held != nil }

// ExpireFirstView makes the consumer release the view in its next turn, as it does after firstMax.
func (c *Consumer) ExpireFirstView(now int64) {
	if c.HoldsFirstView() {
		c.source.first.expiry = now
	}
}

// source supplies a consumer's messages. It reads from up to three places, in this order: a frozen (point-in-time) view
// with the initial values, the storage engine, and, for a watcher, the change log.
type source struct {
	first  *first // nil: there is no frozen view, or it has been delivered
	cursor Cursor
	feed   *feed // nil: the cursor serves everything
}

// stored reports a new message that matches a filter.
func (s *source) stored(seq uint64) {
	if s.feed != nil {
		s.feed.stored(seq)
	} else {
		s.cursor.Stored(seq)
	}
}

// removed updates the pending count after a message that matches the consumer's filters was removed from the storage
// engine.
func (s *source) removed(r storage.Reader, seq uint64, subject string) {
	before := s.cursor.pending
	s.cursor.Removed(r, seq, subject)
	if s.feed != nil && s.cursor.pending < before {
		s.lose()
	}
}

// replaced recomputes the pending messages after a snapshot has replaced the stream's state, which also empties the
// change log.
func (s *source) replaced(r storage.Reader) {
	f, end := s.feed, r.State().LastSeq+1
	if f == nil {
		s.cursor.Recount(r)
		return
	}
	if f.pending == 0 {
		f.next = max(f.next, f.log.At(r).GapFrom())
	}
	if a := changelog.OpenArchive(r); a != nil && f.next >= a.Resume {
		before := s.cursor.pending
		s.cursor.Recount(r)
		if s.cursor.pending < before {
			s.lose()
		}
		s.countFeed(r)
		return
	}
	from := f.next
	if s.cursor.pending > 0 {
		from = s.cursor.next
	}
	next := f.next
	s.leaveWindow(r, !intact(r, from, end) && !unaffected(r, nil, f.selector.Filters, from, end))
	f.next = max(f.next, next)
}

// skipTo advances the read position of a caught-up consumer past last, the stream's last sequence.
func (s *source) skipTo(last uint64) {
	if f := s.feed; f == nil {
		s.cursor.SkipTo(last)
	} else if f.pending == 0 {
		f.next = max(f.next, last+1)
	}
}

// setFilters changes the filters for the messages from the current position on.
func (s *source) setFilters(r storage.Reader, filters []string) {
	s.thaw(r)
	f := s.feed
	if f == nil {
		s.cursor.setFilters(r, filters)
		return
	}
	if s.cursor.pending == 0 {
		s.cursor.next = s.cursor.end
		s.skipTo(r.State().LastSeq)
	}
	s.cursor.setFilters(r, filters)
	f.selector.Filters = filters
	s.countFeed(r)
}

// reset restarts delivery at sequence seq. Messages that are already stored are then read from the storage engine.
func (s *source) reset(r storage.Reader, seq, snap uint64) {
	s.release()
	s.cursor = Cursor{filters: s.cursor.filters, next: max(seq, 1), snap: snap}
	if f := s.feed; f != nil {
		s.cursor.end = r.State().LastSeq + 1
		f.next, f.pending, f.catchingUp = max(seq, s.cursor.end), 0, false
	}
	s.cursor.Recount(r)
}

// hold makes the consumer read its initial values from held, a frozen (point-in-time) view of the stream. Later
// messages come from the current stream. Call it before the first delivery.
func (s *source) hold(held storage.Frozen, overwritten []storage.Message, now int64) {
	from, end := s.cursor.next, cmp.Or(s.cursor.end, held.State().LastSeq+1)
	if from >= end || s.cursor.pending == 0 && len(overwritten) == 0 {
		held.Release()
		return
	}
	s.first = &first{held: held, cursor: s.cursor, expiry: now + int64(firstMax), overwritten: overwritten}
	s.cursor = Cursor{filters: s.cursor.filters, next: end, end: s.cursor.end}
}

// release frees the frozen view.
func (s *source) release() {
	if s.first != nil && s.first.held != nil {
		s.first.held.Release()
	}
	s.first = nil
}

// thaw releases the frozen view and continues with the stream as it is now.
func (s *source) thaw(r storage.Reader) {
	if s.first == nil {
		return
	}
	before := s.first.pending() + s.cursor.pending
	s.cursor = Cursor{filters: s.cursor.filters, next: s.first.cursor.next, snap: s.first.cursor.snap, end: s.cursor.end}
	s.cursor.Recount(r)
	s.release()
	if s.feed != nil {
		s.feed.catchingUp = true
		if s.cursor.pending < before {
			s.lose()
		}
	}
}

// settle releases the frozen view of the initial values once they have all been delivered, or after firstMax.
func (s *source) settle(r storage.Reader, now int64) {
	switch {
	case s.first == nil:
	case s.first.pending() == 0:
		s.release()
	case now >= s.first.expiry:
		s.thaw(r)
	}
}

// pending returns the number of messages that remain to be delivered.
func (s *source) pending() uint64 {
	n := s.cursor.Pending()
	if s.first != nil {
		n += s.first.pending()
	}
	if s.feed != nil {
		n += s.feed.pending
	}
	return n
}

// position is the next stream sequence to look at.
func (s *source) position() uint64 {
	switch {
	case s.first != nil:
		return s.first.position()
	case s.feed != nil && s.cursor.Pending() == 0:
		return s.feed.next
	}
	return s.cursor.Position()
}

// advance moves past a message that was found.
func (s *source) advance(seq uint64) {
	switch {
	case s.first != nil && s.first.pending() > 0:
		s.first.advance(seq)
	case s.feed != nil && s.cursor.Pending() == 0:
		s.feed.next = seq + 1
		s.feed.pending--
	default:
		s.cursor.Advance(seq)
	}
}

// readable returns the error that prevents reading the stream or the frozen view, or nil.
func (s *source) readable(t *Turn) error {
	if s.first != nil && s.first.held != nil {
		if err := s.first.held.Err(); err != nil {
			return err
		}
	}
	return t.Reader.Err()
}

// find loads the next message.
func (s *source) find(t *Turn, into *storage.Message) bool {
	if s.first != nil && s.first.find(t, into) {
		return true
	}
	if s.findStored(t, into) {
		return true
	}
	if s.feed == nil || t.Err != nil {
		return false
	}
	if m, ok := s.seekFeed(t.Reader); ok {
		*into = m
		return true
	}
	t.ahead, t.behind = t.ahead[:0], 0 // The cursor may have taken over; the read-ahead may be from the frozen view.
	return s.findStored(t, into)
}

// findStored loads the cursor's next message.
func (s *source) findStored(t *Turn, into *storage.Message) bool {
	for t.Err == nil && s.cursor.Pending() > 0 {
		m := t.next(t.Reader, &s.cursor)
		if m == nil {
			return s.findOne(t, into)
		}
		if s.cursor.Consider(t.Reader, m.Seq, m.Subject) {
			*into = *m
			return true
		}
	}
	return false
}

// findOne loads the cursor's next message from the storage engine. It is the fallback for a message that was not read
// ahead.
func (s *source) findOne(t *Turn, into *storage.Message) bool {
	seq, ok := s.cursor.Next(t.Reader)
	if !ok {
		t.Err = t.Reader.Err()
		return false
	}
	msg, err := t.load(t.Reader, seq)
	if err != nil {
		t.Err = err
		return false
	}
	*into = msg
	return true
}

// find loads the next initial value.
func (f *first) find(t *Turn, into *storage.Message) bool {
	found := f.findHeld(t, into)
	if t.Err != nil || len(f.overwritten) == 0 || found && into.Seq < f.overwritten[0].Seq {
		return found
	}
	*into = f.overwritten[0]
	if into.Subject == "" {
		archive := changelog.OpenArchive(f.held)
		if archive == nil {
			t.Err = f.held.Err()
			return false
		}
		*into = archive.Retained(into.Seq)
		t.Err = archive.Err()
	}
	return t.Err == nil
}

// findHeld loads the next message from the frozen view.
func (f *first) findHeld(t *Turn, into *storage.Message) bool {
	for f.cursor.Pending() > 0 {
		m := t.next(f.held, &f.cursor)
		if m == nil {
			return f.findOne(t, into)
		}
		if f.cursor.Consider(f.held, m.Seq, m.Subject) {
			*into = *m
			return true
		}
	}
	return false
}

// findOne loads the next message from the frozen view. It is the fallback for a message that was not read ahead.
func (f *first) findOne(t *Turn, into *storage.Message) bool {
	for {
		seq, ok := f.cursor.Next(f.held)
		if !ok {
			t.Err = f.held.Err()
			return false
		}
		msg, err := f.held.Load(seq)
		if err != nil {
			msg, err = t.Reader.Load(seq) // Only the current stream can distinguish corruption from an erased message.
		}
		if errors.Is(err, storage.ErrNotFound) {
			f.cursor.Advance(seq)
			continue
		}
		*into, t.Err = msg, err
		return err == nil
	}
}
