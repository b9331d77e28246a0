package replica

import (
	"fmt"
	"log/slog"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/wal"
	pb "go.etcd.io/raft/v3/raftpb"
)

// Outgoing is a Raft message for another member of a replica's group.
type Outgoing struct {
	From    *Replica
	Message *pb.Message
}

// Env is what a shard needs of the world.
type Env interface {
	// Now is the wall clock, in Unix nanoseconds. It stamps commands and nothing else.
	Now() int64
	// Send hands messages to the peers, without blocking; what cannot be sent is dropped. The log's goroutine calls it too.
	Send(messages []Outgoing)
	// Applied is called once a turn for each replica that executed something, LeaderChanged
	// when a replica begins or ceases to lead or learns of another leader, TurnEnd after
	// every turn that answered somebody. All on the owner's goroutine; none may block.
	Applied(*Replica)
	LeaderChanged(*Replica)
	TurnEnd()

	// Install puts the received state that token names into the replica's machine, in the
	// background, and then calls done once, on any goroutine.
	Install(r *Replica, token []byte, done func(error))
}

// Shard owns a set of replicas and drives them from one goroutine. While that is idle, other goroutines may take its
// place to confirm a read; see inline.go.
type Shard struct {
	env    Env
	log    *wal.Log
	logger *slog.Logger

	inbox inbox

	// turn is held during a turn. The goroutine that holds it is the owner, and the rest belongs to it.
	turn         sync.Mutex
	yield        func() // lets the writer of the log begin; may be nil
	scheduleLate func() // see AllowInline
	replicas     map[wal.GroupID]*Replica
	order        []*Replica    // of replicas, by opening
	ticks        atomic.Uint64 // written by the owner alone
	stalled      uint64        // the last tick that came late; see Advance
	ticking      []*Replica    // those that do not rest, and some that just began to
	homes        []home        // servers that were heard of
	dirty        []*Replica
	lates        []*Replica // whose members wait for something
	spareLates   []*Replica
	spare        []event
	spareDirty   []*Replica
	out          turnOutput
	failed       error
	crowdedUntil atomic.Uint64 // tick; Run also reads it between turns
	proposed     int           // commands of all groups in the current turn
	writes       writes
	bulk         atomic.Pointer[BulkQueue] // nil while the server has one account
	bulkWaiters  int                       // the number of this shard's replicas that are waiting in bulk
	clock        func() time.Duration      // times rounds and fsyncs; the log's goroutine calls it too; it advances only under Run
	now          time.Duration             // the value of clock when the current turn began

	ended chan struct{} // closed when the owner has closed everything
}

// turnOutput gathers the effects of one turn.
type turnOutput struct {
	updates  []wal.Update
	writers  []writer
	messages []Outgoing
	applied  []*Replica
}

// NewShard makes a shard without replicas.
func NewShard(env Env, log *wal.Log, logger *slog.Logger) *Shard {
	s := &Shard{env: env, log: log, logger: logger, replicas: make(map[wal.GroupID]*Replica), ended: make(chan struct{})}
	s.clock = func() time.Duration { return 0 }
	s.inbox.wake = make(chan struct{}, 1)
	return s
}

// push queues an event. Any goroutine.
func (s *Shard) push(ev event) {
	if s.inbox.add(ev) {
		return
	}
	switch ev.kind {
	case evRead:
		ev.read.Done(ErrStopped)
	case evCall:
		<-s.ended // The owner is gone for good: nothing runs beside the call.
		ev.call()
	}
}

// Receive queues a Raft message from a peer for one of the shard's replicas. Any goroutine.
func (s *Shard) Receive(r *Replica, m *pb.Message) { s.inbox.receive([]Incoming{{r, m}}) }

// Incoming is a Raft message for a replica of a shard.
type Incoming struct {
	To      *Replica
	Message *pb.Message
}

// ReceiveAll passes on Raft messages that arrived together, so that one turn handles them all and the responses leave
// together too. It may run that turn itself, including the callbacks of reads, so the caller must hold no lock.
func (s *Shard) ReceiveAll(all []Incoming) {
	if !s.receiveInline(all) {
		s.inbox.receive(all)
	}
}

// AllowInline lets other goroutines confirm reads while the shard is idle. The driver of the shard does not see those
// turns, so every turn that defers work calls scheduleLate, which must arrange for a call of SendLate.
func (s *Shard) AllowInline(scheduleLate func()) {
	s.turn.Lock()
	defer s.turn.Unlock()
	s.scheduleLate = scheduleLate
}

// Call runs f on the owner's goroutine, between turns. Any goroutine.
func (s *Shard) Call(f func()) { s.push(event{kind: evCall, call: f}) }

// Open starts a replica. Owner only (use Call).
func (s *Shard) Open(cfg Config) (*Replica, error) {
	if s.inbox.isClosed() || s.failed != nil {
		return nil, ErrStopped
	}
	if s.replicas[cfg.Group] != nil {
		return nil, fmt.Errorf("replica %s: group %d is open already", cfg.Name, cfg.Group)
	}
	r, err := s.open(cfg)
	if err != nil {
		return nil, err
	}
	s.replicas[cfg.Group] = r
	s.order = append(s.order, r)
	s.tickFromNowOn(r)
	s.mark(r)
	return r, nil
}

// Close stops a replica and answers all who wait. Writes of it that are under way finish without
// effect on it. Owner only.
func (s *Shard) Close(r *Replica) {
	if s.replicas[r.cfg.Group] != r {
		return
	}
	delete(s.replicas, r.cfg.Group)
	// A copy, for an iteration under way, and none that still holds this one, with all its state.
	s.order = slices.DeleteFunc(slices.Clone(s.order), func(o *Replica) bool { return o == r })
	if r.failed == nil {
		r.failed = ErrStopped
		r.close(ErrStopped)
	}
}

// noteRound records how many commands, or reads, share a round.
func (s *Shard) noteRound(requests int) {
	if requests > 1 {
		s.crowdedUntil.Store(s.ticks.Load() + 1)
	}
}

// crowded reports whether requests have come side by side in this tick.
func (s *Shard) crowded() bool { return s.ticks.Load() < s.crowdedUntil.Load() }

// touch makes the turn look at the replica.
func (s *Shard) touch(r *Replica) {
	if !r.dirty && r.failed == nil {
		r.dirty = true
		s.dirty = append(s.dirty, r)
	}
}

// Turn does one round: everything that is queued, and a tick if one is due. It does not block on
// disk or network.
func (s *Shard) Turn(tick bool) {
	s.turn.Lock()
	defer s.turn.Unlock()
	defer s.noteLate()
	events := s.inbox.take(s.spare)
	s.now = s.clock()
	for i := range events {
		s.handle(&events[i])
	}
	clear(events)
	s.spare = events[:0]
	if tick {
		s.tick()
	}
	if len(s.dirty) == 0 {
		s.flush()
		return
	}
	now := s.env.Now()
	s.shareTurn()
	for _, r := range s.dirty {
		r.grantor.release()
		r.proposePacks(now)
		r.reads.askReads()
		r.collect(&s.out)
	}
	s.proposeBulk(now)
	if s.proposed > 0 {
		s.noteRound(s.proposed)
		s.proposed = 0
		for _, r := range s.lates {
			r.flow.shareCommitUpdates(&s.out)
		}
	}
	if s.mayWriteInline() {
		s.submit(s.log.Queue)
		s.writes.queued = true
	}
	// Write first, so that the disk works while we apply and answer.
	writes := s.writes.begun
	if s.flush(); s.writes.begun > writes && s.yield != nil {
		s.yield()
	}
	s.settle()
	s.env.TurnEnd()
	s.noteTurn()
}

// tick advances the clocks of all that do not rest.
func (s *Shard) tick() {
	s.ticks.Add(1)
	s.sendLate(true)
	s.listen()
	awake := s.ticking[:0]
	for _, r := range s.ticking {
		if r.quiescence.quiesced || r.failed != nil {
			r.quiescence.ticking = false
			continue
		}
		awake = append(awake, r)
		if !r.skipTick() {
			r.tick()
			s.touch(r)
		}
	}
	clear(s.ticking[len(awake):])
	s.ticking = awake
	s.checkQuiesced()
}

// late notes that members of the replica wait for news, or for entries.
func (s *Shard) late(r *Replica) {
	if !r.flow.waits {
		r.flow.waits = true
		s.lates = append(s.lates, r)
	}
}

// Late reports whether SendLate has something to do. Owner only.
func (s *Shard) Late() bool { return len(s.lates) > 0 }

// noteLate ends a turn by asking for a call of SendLate, if that has something to do.
func (s *Shard) noteLate() {
	if s.Late() && s.scheduleLate != nil {
		s.scheduleLate()
	}
}

// SendLate flushes deferred messages: commit updates that had no append to ride on, and appends and heartbeats that have
// waited long enough. It also schedules a turn for paused rounds. The shard's driver calls it a moment after a turn, and
// each tick flushes everything.
func (s *Shard) SendLate() {
	s.turn.Lock()
	defer s.turn.Unlock()
	s.now = s.clock()
	s.sendLate(false)
	s.noteLate()
}

func (s *Shard) sendLate(all bool) {
	lates := s.lates
	s.lates = s.spareLates[:0]
	for _, r := range lates {
		r.flow.waits = false
		if r.paused {
			r.paused = false
			s.push(event{kind: evProposals, r: r}) // The turn starts a round of reads, too.
		}
		if r.flow.sendLate(&s.out, all) {
			s.late(r)
		}
	}
	clear(lates)
	s.spareLates = lates
	s.flush()
}

// settle applies entries until every replica is idle or has used up its share of the turn.
func (s *Shard) settle() {
	await := false
	for len(s.dirty) > 0 {
		batch := s.dirty
		for _, r := range batch {
			r.applyCommitted(&s.out)
			s.receivePostponed(r)
		}
		s.dirty = s.spareDirty[:0]
		for _, r := range batch {
			r.dirty = false
			if len(r.reads.early) > 0 {
				r.reads.answerEarly()
			}
			r.reads.askReads()
			r.collect(&s.out)
			called := len(r.reads.known) > 0 // Only a callback can give Raft new work after collect.
			r.reads.releaseReads()
			r.planTicks()
			if r.publish() {
				s.env.LeaderChanged(r)
				called = true
			}
			switch {
			case r.failed != nil:
			case called && r.raft.HasReady(), len(r.applies) > 0 && !r.outOfTime():
				s.touch(r)
			case len(r.applies) > 0, r.applied < r.hard.Commit && r.outOfTime():
				s.push(event{kind: evProposals, r: r}) // The next turn continues.
			}
			if r.held {
				s.resumeProposals(r)
			}
			await = await || r.needsWrite()
		}
		clear(batch)
		s.spareDirty = batch
		for _, r := range s.out.applied {
			s.env.Applied(r)
		}
		clear(s.out.applied)
		s.out.applied = s.out.applied[:0]
		s.flush()
	}
	if await {
		s.awaitWrites()
	}
}

// flush submits the log writes and sends the messages gathered so far.
func (s *Shard) flush() {
	if len(s.out.updates) > 0 {
		s.submit(s.log.Submit)
	}
	if len(s.out.messages) > 0 {
		s.env.Send(s.out.messages)
		clear(s.out.messages)
		s.out.messages = s.out.messages[:0]
	}
}

func (s *Shard) handle(ev *event) {
	switch ev.kind {
	case evProposals:
		s.mark(ev.r)
	case evRead:
		ev.r.reads.addRead(ev.read)
		s.mark(ev.r)
	case evMessage:
		postponed := ev.r.postpone(ev.message)
		if !postponed {
			s.receive(ev.r, ev.message)
		}
	case evWritten:
		if ev.took > 0 {
			s.writes.sync.add(s.now, ev.took)
		}
		s.written(ev.writers, ev.err)
	case evInstalled:
		if ev.r.failed == nil {
			ev.r.installed(ev.message, ev.err, &s.out)
			s.mark(ev.r)
		}
	case evAlive:
		s.alive(ev.server)
	case evLost:
		s.lost(ev.server)
	case evCall:
		ev.call()
	}
}

// stop ends every replica: the log failed, so nothing may be acknowledged any more.
func (s *Shard) stop(err error) {
	if s.failed != nil {
		return
	}
	s.failed = err
	for _, r := range s.order {
		r.Fail(fmt.Errorf("the log failed: %w", err))
	}
}

// closeAll answers everybody and takes no more events.
func (s *Shard) closeAll() {
	s.turn.Lock()
	defer s.turn.Unlock()
	events := s.inbox.close()
	for i := range events {
		switch ev := &events[i]; ev.kind {
		case evRead:
			ev.read.Done(ErrStopped)
		case evCall:
			ev.call()
		}
	}
	for len(s.order) > 0 {
		s.Close(s.order[len(s.order)-1])
	}
	close(s.ended)
}
