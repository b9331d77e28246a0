package replica

import (
	"encoding/binary"
	"slices"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/cleatkv/cleat/internal/planted"
)

// readQueue holds linearizable reads. At most one read index is asked for at a time; reads that
// arrive meanwhile share the next one, because the index must be asked for after they began.
type readQueue struct {
	r *Replica

	waiting []*readBatch  // not asked for yet; at most one batch, the last
	asked   *readBatch    // asked for, index unknown
	known   []*readBatch  // index known, the machine is not that far yet
	next    uint64        // id of the next request
	early   []*pb.Message // requests of other members that came before this leader can answer, see holdRead
}

type readBatch struct {
	done     []func(error)
	first    uint64 // of the requests that asked for its index
	id       uint64 // of the last one
	index    uint64
	askTick  uint64
	bornTick uint64
}

func (b *readBatch) finish(err error) {
	for _, f := range b.done {
		f(err)
	}
	b.done = nil
}

func (q *readQueue) failAll(err error) {
	all := q.known
	if q.asked != nil {
		all = append(all, q.asked)
	}
	all = append(all, q.waiting...)
	*q = readQueue{r: q.r, next: q.next}
	for _, b := range all {
		b.finish(err)
	}
}

// addRead puts a read into the queue.
func (q *readQueue) addRead(done func(error)) {
	if q.r.failed != nil {
		done(ErrStopped)
		return
	}
	if q.r.cfg.LogOnly || removed(q.r.conf, q.r.cfg.ID) {
		done(ErrUnavailable)
		return
	}
	if planted.ReadJoinsAsked.On() && q.asked != nil {
		q.asked.done = append(q.asked.done, done)
		return
	}
	if len(q.waiting) == 0 {
		q.waiting = append(q.waiting, &readBatch{bornTick: q.r.ticks})
	}
	q.waiting[0].done = append(q.waiting[0].done, done)
}

// askReads sends the next request, if none is under way. A group of one must have applied an
// entry of its own term first: until then Raft's answer may be older than an acknowledged write.
func (q *readQueue) askReads() {
	if q.asked != nil || len(q.waiting) == 0 || q.r.lead == 0 {
		return
	}
	if q.r.lead == q.r.cfg.ID && q.r.appliedTerm != q.r.term {
		return
	}
	q.asked = q.waiting[0]
	q.waiting = q.waiting[:0]
	q.r.shard.noteRound(len(q.asked.done))
	q.asked.first = q.next + 1
	q.ask(q.asked)
}

func (q *readQueue) ask(b *readBatch) {
	q.next++
	b.id, b.askTick = q.next, q.r.ticks
	ctx := make([]byte, 0, readContextBytes)
	ctx = binary.LittleEndian.AppendUint64(ctx, q.r.cfg.Incarnation)
	ctx = binary.LittleEndian.AppendUint64(ctx, b.id)
	ctx = binary.LittleEndian.AppendUint64(ctx, q.r.raft.BasicStatus().GetTerm())
	q.r.raft.ReadIndex(ctx)
}

// readContextBytes is the length of a request's context: incarnation and id, which tell the answer to
// it from others, and the term in which it was asked.
const readContextBytes = 24

// answerRead answers the request of a member that is a majority together with this leader, and tells
// whether it did. The request itself says that the member was in the leader's term after the read
// began, and so had elected nobody else by then: there is nothing to ask the others.
func (q *readQueue) answerRead(m *pb.Message) bool {
	if m.GetType() != pb.MsgReadIndex || len(m.GetEntries()) != 1 || q.r.failed != nil {
		return false
	}
	q.r.flow.noteRead(m.GetFrom())
	if q.holdRead(m) {
		return true
	}
	ctx := m.GetEntries()[0].GetData()
	b := q.r.raft.BasicStatus()
	switch {
	case len(ctx) != readContextBytes || binary.LittleEndian.Uint64(ctx[16:]) != b.GetTerm():
		return false
	case b.RaftState != raft.StateLeader || q.r.appliedTerm != b.GetTerm():
		return false
	case !majority(q.r.conf, q.r.cfg.ID, m.GetFrom()):
		return false
	}
	answer := &pb.Message{
		Type: pb.MsgReadIndexResp.Enum(), From: &q.r.cfg.ID, To: new(m.GetFrom()), Term: new(b.GetTerm()),
		Index: new(b.GetCommit()), Entries: m.GetEntries(),
	}
	q.r.flow.flushMember(q.r.flow.to(m.GetFrom()), &q.r.shard.out) // The reader waits for what is committed.
	q.r.shard.out.messages = append(q.r.shard.out.messages, Outgoing{From: q.r, Message: answer})
	return true
}

// earlyReadsMax bounds the requests that wait for a leader to be able to answer; the sender of one that is dropped asks
// again.
const earlyReadsMax = 64

// holdRead keeps the request of a learner for later if this only voter has not executed an entry of its term yet, and
// reports whether it did: what was acknowledged before a restart may lie in the log only, and not be known to be
// committed. With more voters Raft sees to it itself.
func (q *readQueue) holdRead(m *pb.Message) bool {
	b := q.r.raft.BasicStatus()
	if b.RaftState != raft.StateLeader || q.r.appliedTerm == b.GetTerm() || !soleVoter(q.r.conf, q.r.cfg.ID) || planted.EarlyRead.On() {
		return false
	}
	if len(q.early) < earlyReadsMax {
		q.early = append(q.early, m)
	}
	return true
}

// answerEarly gives Raft the requests that were kept, when they can be answered or another one leads.
func (q *readQueue) answerEarly() {
	early := q.early
	q.early = nil
	for _, m := range early {
		if !q.holdRead(m) {
			q.r.step(m)
		}
	}
}

// majority reports whether two members are one.
func majority(c *pb.ConfState, a, b uint64) bool {
	v := c.GetVoters()
	if planted.LearnerCounts.On() && slices.Contains(c.GetLearners(), b) {
		return true
	}
	return len(v) <= 3 && len(c.GetVotersOutgoing()) == 0 && a != b && slices.Contains(v, a) && slices.Contains(v, b)
}

// retryReads asks again, under a new id, what was lost on the way, and gives up on what is old.
func (q *readQueue) retryReads() {
	if b := q.asked; b != nil {
		switch {
		case q.r.ticks-b.bornTick > readTicksMax:
			q.asked = nil
			b.finish(ErrUnavailable)
		case q.r.ticks-b.askTick > readRetryTicks && q.r.lead != 0:
			q.ask(b)
		}
	}
	if len(q.waiting) > 0 && q.r.ticks-q.waiting[0].bornTick > readTicksMax {
		b := q.waiting[0]
		q.waiting = q.waiting[:0]
		b.finish(ErrUnavailable)
	}
	for len(q.known) > 0 && q.r.ticks-q.known[0].bornTick > readTicksMax {
		b := q.known[0]
		q.known = q.known[1:]
		b.finish(ErrUnavailable)
	}
}

// readConfirmed takes Raft's answer.
func (q *readQueue) readConfirmed(ctx []byte, index uint64) {
	b := q.asked
	if b == nil || len(ctx) != readContextBytes || binary.LittleEndian.Uint64(ctx) != q.r.cfg.Incarnation {
		return
	}
	// The first request was sent after the reads began, so an answer to any of them will do. On a long way each comes
	// when the next request is on its way already.
	if id := binary.LittleEndian.Uint64(ctx[8:]); id < b.first || id > b.id {
		return // An answer to a request that was given up.
	}
	q.asked = nil
	b.index = index
	q.known = append(q.known, b)
}

// releaseReads finishes the reads whose index the machine has reached.
func (q *readQueue) releaseReads() {
	for len(q.known) > 0 && (q.known[0].index <= q.r.applied || planted.ReadNotApplied.On()) {
		b := q.known[0]
		q.known = q.known[1:]
		b.finish(nil)
	}
}

func soleVoter(c *pb.ConfState, id uint64) bool {
	return len(c.GetVoters()) == 1 && c.GetVoters()[0] == id && len(c.GetVotersOutgoing()) == 0
}
