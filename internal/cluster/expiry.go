package cluster

import (
	"cmp"
	"errors"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// A message expires only through a log entry, so all replicas agree and an expired key never reappears. The leader
// proposes that entry when a TTL has ended. A read that finds a message past its TTL does not trust the local clock. It
// first commits an expiry entry, and then reads again.

// timed is the set of streams that need periodic ticks: those with a TTL, a message schedule, or a log time offset that
// is not replicated yet. It includes streams that other servers lead.
type timed struct {
	mu  sync.Mutex
	all map[*Stream]bool
}

func (s *Stream) needsTicks() bool {
	m := s.Machine()
	return m != nil && !s.gone.Load() && (measuresTime(m) || s.clock.unrecorded.Load() && s.leads())
}

// note adds a stream to the set if it now needs periodic ticks.
func (t *timed) note(s *Stream) {
	if s.isTimed.Load() || !s.needsTicks() || s.isTimed.Swap(true) {
		return
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.all == nil {
		t.all = make(map[*Stream]bool)
	}
	t.all[s] = true
}

// list returns the streams that still need periodic ticks, and drops the others from the set.
func (t *timed) list() (all []*Stream) {
	var dropped []*Stream
	t.mu.Lock()
	for s := range t.all { // order: each is handled alone
		if s.needsTicks() {
			all = append(all, s)
			continue
		}
		delete(t.all, s)
		s.gate.expiryShort.Store(nil)
		s.isTimed.Store(false)
		dropped = append(dropped, s)
	}
	t.mu.Unlock()
	for _, s := range dropped { // It may have become timed again before isTimed was cleared.
		t.note(s)
	}
	return all
}

// tick removes expired messages from the streams that this server leads, and replicates their log time offsets if needed.
func (t *timed) tick() {
	for _, s := range t.list() {
		s.reviewExpiryShortage()
		if !s.leads() {
			continue
		}
		s.recordLogTime()
		if s.overdue() {
			s.expire()
		}
	}
}

// expiry serializes the removal of a stream's expired messages. Reads that arrive during one removal all share the
// next.
type expiry struct {
	recording atomic.Bool   // a LogTime command is in flight
	written   atomic.Uint64 // by clients during the last expiry commands; the next ones must keep pace
	steps     atomic.Int32  // how many commands to propose together; 0 unless this server leads and has a backlog

	mu      sync.Mutex
	running bool
	waiting []expiryRead  // reads for the next round
	elected chan struct{} // closed at the next change of leader; nil if no one has asked
}

// expiryRead is a read that waits for the removal of expired messages.
type expiryRead struct {
	done       func(error)
	skips      bool // see Stream.ReadSkipping
	background bool // see Stream.ReadInBackground
}

// backlogAfter is how long a removal runs before the reads that can skip expired messages stop waiting for it.
const backlogAfter = 500 * time.Millisecond

// errBacklog ends a round of expiry that has left expired messages.
var errBacklog = errors.New("cluster: more messages have expired")

// expiryAttemptsMax bounds the attempts to commit one expiry command; see Stream.drain.
const expiryAttemptsMax = 3

// expiryGrowth bounds the factor by which the expiry commands in flight grow in one round trip.
const expiryGrowth = 2

// nextLeader returns a channel that is closed at the next change of leader.
func (e *expiry) nextLeader() <-chan struct{} {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.elected == nil {
		e.elected = make(chan struct{})
	}
	return e.elected
}

func (e *expiry) leaderChanged() {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.elected != nil {
		close(e.elected)
		e.elected = nil
	}
}

// overdue reports whether the local replica holds a message that is past its TTL. Nothing expires while the stream is
// being restored from a backup, because an expiry marker would take the sequence number of a message that has yet to be
// restored.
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

// ExpireKey removes the newest message that matches a filter if it has expired, and calls done once the local replica
// can be read. Unlike ReadIndex, it does not wait until all other expired messages are removed.
func (s *Stream) ExpireKey(filter string, done func(error)) {
	s.drain(func() error {
		for {
			if n, _, err := s.commitExpiry(stream.EncodeExpireNewest(filter), 1); err != nil || n < stream.ExpireMax {
				return err
			}
		}
	}, func(err error) { s.readAfter(err, done) })
}

// DefersExpiry reports whether a get must skip an expired key instead of calling ExpireKey. That removal could not wait for
// disk space, so many gets would take the room that the paced expiry leaves, and then give up undo values.
func (s *Stream) DefersExpiry(filter string) bool {
	return s.c.upkeep.removals.Scarce() && !subject.HasWildcard(filter) && s.retainsOnDisk().Skippable(true)
}

// MarkExpired calls done once the messages that have expired are in the local stream.Stream.ExpiryBacklog. It removes none.
func (s *Stream) MarkExpired(done func(error)) {
	s.drain(func() error {
		_, _, err := s.commitExpiry(stream.EncodeExpireSome(0), 1)
		return err
	}, func(err error) {
		if err != nil {
			done(ErrUnavailable)
			return
		}
		s.readInBacklog(expiryRead{done: done, skips: true})
	})
}

// expire removes all messages whose TTL has ended, and then resumes the given reads.
func (s *Stream) expire(reads ...expiryRead) {
	e := &s.expiry
	e.mu.Lock()
	idle := !e.running
	e.running, e.waiting = true, append(e.waiting, reads...)
	e.mu.Unlock()
	if idle {
		s.expireRound(backlogAfter)
	}
}

// expireRound removes expired messages for about the given time, on behalf of the reads that are waiting. It starts
// another round if messages or reads are left.
func (s *Stream) expireRound(length time.Duration) {
	e := &s.expiry
	e.mu.Lock()
	reads := e.waiting
	e.waiting = nil
	e.mu.Unlock()
	s.drain(func() error { return s.expireFor(length, reads) }, func(err error) {
		backlog := errors.Is(err, errBacklog)
		var left []expiryRead
		for _, read := range reads {
			switch {
			case !backlog:
				s.readAfter(err, read.done)
			case read.skips:
				s.readInBacklog(read)
			default:
				left = append(left, read)
			}
		}
		unfinished := s.leads() && (backlog || err == nil && s.windowDue()) // No read waits for the window.
		e.mu.Lock()
		e.waiting = append(left, e.waiting...)
		more := len(e.waiting) > 0 || unfinished
		e.running = more
		e.mu.Unlock()
		switch {
		case more && backlog:
			s.expireRound(0)
		case more:
			s.expireRound(backlogAfter)
		}
	})
}

// readInBacklog resumes a read that skips expired messages, once the local replica knows which those are.
func (s *Stream) readInBacklog(read expiryRead) {
	s.ReadKey("", func(err error) {
		if m := s.Machine(); err == nil && m != nil && m.ExpiryBacklog() == nil && s.overdue() {
			s.expire(read) // The replica may have received a snapshot in place of the command.
			return
		}
		read.done(err)
	})
}

// expireFor commits expiry commands until none is needed. It returns errBacklog once they have exceeded the time, or
// if they can wait for disk space without delaying the reads.
func (s *Stream) expireFor(length time.Duration, reads []expiryRead) error {
	mayWait := !slices.ContainsFunc(reads, func(r expiryRead) bool { return !r.skips && !r.background })
	for began := time.Now(); ; {
		if mayWait && s.expiryAwaitsSpace() {
			return s.pauseExpiry(slices.ContainsFunc(reads, func(r expiryRead) bool { return r.skips }))
		}
		if more, err := s.expireSteps(); err != nil || !more {
			return err
		}
		if time.Since(began) >= length {
			return errBacklog
		}
	}
}

// expireSteps commits the expiry commands of one round trip, and reports whether expired messages may be left.
func (s *Stream) expireSteps() (more bool, err error) {
	e := &s.expiry
	steps := max(s.expiryStepsThatFit(int(e.steps.Swap(0))), 1)
	pace := 2 * e.written.Load() / uint64(steps) // A write can expire twice: as a value and as a marker.
	limit := min(stream.StepSizesOf(s.Config()).Expiries+pace, stream.ExpireMax)
	command := stream.EncodeExpireSome(limit)
	before, bytesBefore, began := s.lastSeq(), s.writtenBytes(), time.Now()
	n, large, err := s.commitExpiry(command, steps)
	if s.Config().SubjectDeleteMarkerTTL > 0 {
		before += n
	}
	e.written.Store(max(s.lastSeq(), before) - before)
	more = n == uint64(steps)*limit
	if err == nil && s.leads() && (more || s.windowDue()) {
		// Growth is gradual because the size of the backlog is unknown, and each surplus step is a log entry.
		window := newStepWindow(s.networkRoundTrip(), steps, time.Since(began))
		most := max(expiryGrowth*steps, window.least())
		next := min(window.size, most)
		if large { // A higher limit would not remove more, so the number of steps must keep pace with the writes.
			written := max(s.writtenBytes(), bytesBefore) - bytesBefore
			next = min(min(next, largeStepsMax)+int(written/stream.StepBytes), most, stepsInFlightMax)
		}
		e.steps.Store(int32(next))
	}
	return more, err
}

// windowDue reports whether an expiry command would trim or erase retained revisions.
func (s *Stream) windowDue() bool {
	m := s.Machine()
	return m != nil && m.WindowDue(s.LogTime())
}

func (s *Stream) lastSeq() uint64 {
	if m := s.Machine(); m != nil {
		return m.State().LastSeq
	}
	return 0
}

func (s *Stream) writtenBytes() uint64 {
	if m := s.Machine(); m != nil {
		return m.WrittenBytes()
	}
	return 0
}

// readAfter resumes a read that had to wait for the removal of expired messages. If the removal failed with err, the
// read fails too. Otherwise the read runs once the local replica has applied the removal.
func (s *Stream) readAfter(err error, read func(error)) {
	if err != nil {
		read(ErrUnavailable)
		return
	}
	s.ReadKey("", read)
}

// drain calls remove, which commits expiry commands, and then done. It starts its own goroutine, because
// its callers may be on a shard's goroutine or hold the route's lock, and so must not block.
//
// The commands are idempotent, so drain retries after an unknown outcome. It also retries as soon as the leader
// changes, because a paused or partitioned leader never answers. The first success ends the wait.
func (s *Stream) drain(remove func() error, done func(error)) {
	if s.c.Ctx.Err() != nil {
		done(ErrUnavailable)
		return
	}
	s.c.Go(func() {
		defer env{s.c}.TurnEnd()
		outcomes := make(chan error, expiryAttemptsMax)
		var attempts, running int
		var asked uint64 // the Raft id of the leader that has the latest attempt; 0 while it waits for one
		attempt := func() {
			attempts, running, asked = attempts+1, running+1, s.status().Leader
			s.c.Go(func() {
				defer env{s.c}.TurnEnd()
				outcomes <- remove()
			})
		}
		for attempt(); ; {
			elected := s.expiry.nextLeader()
			if leader := s.status().Leader; asked == 0 {
				asked = leader
			} else if leader != 0 && leader != asked && attempts < expiryAttemptsMax {
				attempt()
			}
			select {
			case <-elected:
			case err := <-outcomes:
				switch running--; {
				case err != nil && !errors.Is(err, errBacklog) && running > 0:
				case errors.Is(err, ErrUnknown) && attempts < expiryAttemptsMax:
					attempt()
				default:
					done(err)
					return
				}
			}
		}
	})
}

// restoreEndWait bounds awaitRestoreEnd, which normally takes one commit.
const restoreEndWait = 5 * time.Second

// awaitRestoreEnd waits until the local replica has applied the configuration with which the meta group has ended a
// restore. An expiry before that would not end a key's older revisions. In a migration, it would also apply the max age
// of the first part, which the origin may have raised since.
func (s *Stream) awaitRestoreEnd() error {
	for began := time.Now(); ; {
		m := s.Machine()
		if m == nil || m.Config() == nil || !m.Config().Restoring() || s.Config().Restoring() {
			return nil
		}
		if time.Since(began) > restoreEndWait || !loop.Sleep(s.c.Ctx, 5*time.Millisecond) {
			return ErrUnavailable
		}
	}
}

// commitExpiry commits an expiry command the given number of times, all in flight together. It publishes their markers,
// and returns the sum of their Result.Purged, whether any has ended by its bytes, and the first error.
func (s *Stream) commitExpiry(command []byte, times int) (purged uint64, large bool, err error) {
	if err := s.awaitRestoreEnd(); err != nil {
		return 0, false, err
	}
	var waits []func() (*stream.Result, error)
	for range times {
		waits = append(waits, s.submit(command))
	}
	for _, wait := range waits {
		r, failed := wait()
		err = cmp.Or(err, failed)
		if failed == nil {
			s.republish(r)
			purged += r.Purged
			large = large || r.Fitted > 0
		}
	}
	return purged, large, err
}

// commit proposes a command and waits for its result.
func (s *Stream) commit(command []byte) (*stream.Result, error) { return s.submit(command)() }

// submit proposes a command, and returns a function that waits for its result.
func (s *Stream) submit(command []byte) (wait func() (*stream.Result, error)) {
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
	return func() (*stream.Result, error) {
		select {
		case o := <-decided:
			return o.result, o.err
		case <-s.c.Ctx.Done():
			return nil, ErrUnavailable
		}
	}
}
