package cluster

import (
	"sync"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

// Only a log entry expires a message, so all replicas agree and an expired key never comes back. The leader proposes
// one when a deadline has passed. A read that finds a message due does not answer from its own clock: it commits such
// an entry first, and reads again.

// timed is the set of streams with a deadline, a schedule or an unrecorded offset, led here or not.
type timed struct {
	mu  sync.Mutex
	all map[*Stream]bool
}

func needsTicks(s *Stream) bool {
	m := s.Machine()
	return m != nil && !s.gone.Load() && (measuresTime(m) || s.clock.unrecorded.Load() && s.leads())
}

// note is called whenever a stream may have become timed.
func (t *timed) note(s *Stream) {
	if s.isTimed.Load() || !needsTicks(s) || s.isTimed.Swap(true) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all == nil {
		t.all = make(map[*Stream]bool)
	}
	t.all[s] = true
}

// list returns the timed streams and drops the others from the set.
func (t *timed) list() (all []*Stream) {
	var dropped []*Stream
	t.mu.Lock()
	for s := range t.all { // order: each is handled alone
		if needsTicks(s) {
			all = append(all, s)
			continue
		}
		delete(t.all, s)
		s.isTimed.Store(false)
		dropped = append(dropped, s)
	}
	t.mu.Unlock()
	for _, s := range dropped { // It may have become timed again before isTimed was cleared.
		t.note(s)
	}
	return all
}

// tick advances log time in the streams that this server leads.
func (t *timed) tick() {
	for _, s := range t.list() {
		if !s.leads() {
			continue
		}
		s.recordLogTime()
		if s.overdue() {
			s.expire(nil)
		}
	}
}

// expiry runs one round of Expire commands at a time for a stream. Reads that wait at the same time share a round.
type expiry struct {
	recording atomic.Bool // a LogTime command is in flight

	mu      sync.Mutex
	running bool
	waiting []func(error) // reads for the next round
}

// overdue reports whether the local replica holds a message that is due. Nothing expires during a restore, because a
// marker would take the sequence of a message that is still to come.
func (s *Stream) overdue() bool {
	m := s.Machine()
	if m == nil {
		return false
	}
	at, ok := m.NextDeadline()
	return ok && at <= s.LogTime() && !s.Config().Restoring()
}

// Expired reports whether a message of the local replica is past its TTL.
func (s *Stream) Expired(m *stream.Stream, msg *storage.Message) bool {
	at := m.ExpiresAt(msg)
	return at != 0 && at <= s.LogTime() && !s.Config().Restoring()
}

// ReadIndex calls done(nil) once the local machine shows every write acknowledged before the call and nothing that had
// expired by then. Without a local replica it calls done(ErrNoReplica).
func (s *Stream) ReadIndex(done func(error)) { s.ReadNewest("", done) }

// ReadNewest is ReadIndex for a get of the newest message that matches a filter. With a read lease, it does not wait for
// writes to other keys. The empty filter stands for the whole stream.
func (s *Stream) ReadNewest(filter string, done func(error)) {
	s.ReadKey(filter, func(err error) {
		if err != nil || !s.overdue() {
			done(err)
			return
		}
		s.expire(done)
	})
}

// ReadKey is ReadNewest without expiry. The caller checks the message with Expired, and calls ExpireKey if it is.
func (s *Stream) ReadKey(filter string, done func(error)) {
	r := s.rep.Load()
	if r == nil || r.LogOnly() {
		done(ErrNoReplica)
		return
	}
	if subject.HasWildcard(filter) {
		filter = ""
	}
	r.ReadKey(filter, done)
}

// ExpireKey is ReadIndex for the newest message that matches a filter. It does not wait for the rest of the backlog.
func (s *Stream) ExpireKey(filter string, done func(error)) {
	if !s.c.Understands(meta.FormatLogTime) {
		s.expire(done)
		return
	}
	s.drain(stream.EncodeExpireNewest(filter), func(err error) { s.readAfter(err, done) })
}

// expire removes all messages whose TTL has ended. read, if not nil, is the callback of a waiting read, which runs afterwards.
func (s *Stream) expire(read func(error)) {
	e := &s.expiry
	e.mu.Lock()
	if read != nil {
		e.waiting = append(e.waiting, read)
	}
	if e.running {
		e.mu.Unlock()
		return
	}
	reads := e.waiting
	e.running, e.waiting = true, nil
	e.mu.Unlock()
	s.drain(stream.EncodeExpire(), func(err error) {
		for _, read := range reads {
			s.readAfter(err, read)
		}
		e.mu.Lock()
		more := len(e.waiting) > 0
		e.running = false
		e.mu.Unlock()
		if more {
			s.expire(nil)
		}
	})
}

// readAfter completes a read once the local replica has applied the expiry that it waited for.
func (s *Stream) readAfter(err error, read func(error)) {
	if err != nil {
		read(ErrUnavailable)
		return
	}
	s.ReadKey("", read)
}

// drain repeats an expiry command until it leaves nothing due. It works on its own goroutine, because reads complete on
// the shard's and outcomes may arrive under the route's lock.
func (s *Stream) drain(command []byte, done func(error)) {
	if s.c.ctx.Err() != nil {
		done(ErrUnavailable)
		return
	}
	s.c.wg.Go(func() {
		defer env{s.c}.TurnEnd()
		for {
			r, err := s.commit(command)
			if err == nil && len(r.Republish) > 0 && s.c.opts.Republish != nil {
				s.c.opts.Republish(s, r.Republish)
			}
			if err != nil || r.Purged < stream.ExpireMax {
				done(err)
				return
			}
		}
	})
}

// commit proposes a command and waits for its result.
func (s *Stream) commit(command []byte) (*stream.Result, error) {
	type outcome struct {
		result *stream.Result
		err    error
	}
	decided := make(chan outcome, 1)
	w := WaiterFunc(func(result any, err error) {
		r, _ := result.(*stream.Result)
		decided <- outcome{r, err}
	})
	s.Propose(command, w)
	select {
	case o := <-decided:
		return o.result, o.err
	case <-s.c.ctx.Done():
		return nil, ErrUnavailable
	}
}
