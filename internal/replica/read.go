package replica

import (
	"encoding/binary"
	"slices"
	"time"

	"go.etcd.io/raft/v3"
	pb "go.etcd.io/raft/v3/raftpb"

	"github.com/cleatkv/cleat/internal/planted"
)

// readQueue holds linearizable reads. Reads that arrive before the pipeline admits the next round share it.
//
// Invariant: a read is confirmed only by a request that was sent after the read arrived. Request ids increase, and a
// batch takes no more reads once it has been requested, so that is any request from the batch's first one on.
type readQueue struct {
	r *Replica

	waiting  []*readBatch  // not requested yet; at most one batch
	asked    []*readBatch  // the rounds in flight, oldest first
	known    []*readBatch  // confirmed, and waiting for the state machine to reach their index
	last     uint64        // id of the last request
	askTick  uint64        // when it was sent
	early    []*pb.Message // requests of other members that came before this leader can answer, see holdRead
	pipeline pipeline
}

// Read is a linearizable read that waits for its confirmation.
type Read struct {
	Key  string // the key to read, in the form that ReadLeaseScope.Affects reports; empty to read the whole state
	Done func(error)

	// Brief says that Done only hands the read to a worker, and takes no lock of the state machine. Done may then run on
	// the goroutine of a peer connection; see inline.go.
	Brief bool
}

type readBatch struct {
	done     []func(error)
	lengthy  bool          // not all of done are brief
	first    uint64        // id of the first request sent for it
	started  time.Duration // when that was, by the shard's clock
	index    uint64
	bornTick uint64
}

func (b *readBatch) add(read Read) {
	b.done, b.lengthy = append(b.done, read.Done), b.lengthy || !read.Brief
}

func (b *readBatch) finish(err error) {
	for _, f := range b.done {
		f(err)
	}
	b.done = nil
}

func (q *readQueue) failAll(err error) {
	all := slices.Concat(q.known, q.asked, q.waiting)
	*q = readQueue{r: q.r, last: q.last}
	for _, b := range all {
		b.finish(err)
	}
}

// addRead puts a read into the queue.
func (q *readQueue) addRead(read Read) {
	if q.r.failed != nil {
		read.Done(ErrStopped)
		return
	}
	if q.r.cfg.LogOnly || removed(q.r.conf, q.r.cfg.ID) {
		read.Done(ErrUnavailable)
		return
	}
	if index, ok := q.r.readLeaseHolder.noteUncovered(); ok {
		b := &readBatch{index: index, bornTick: q.r.ticks}
		b.add(read)
		q.known = append(q.known, b)
		return
	}
	if planted.ReadJoinsAsked.On() && len(q.asked) > 0 {
		q.asked[len(q.asked)-1].add(read)
		return
	}
	if len(q.waiting) == 0 {
		q.waiting = append(q.waiting, &readBatch{bornTick: q.r.ticks})
	}
	q.waiting[0].add(read)
}

// allBrief reports whether every read that a confirmation could release is brief.
func (q *readQueue) allBrief() bool {
	lengthy := func(b *readBatch) bool { return b.lengthy }
	return !slices.ContainsFunc(q.asked, lengthy) && !slices.ContainsFunc(q.known, lengthy)
}

// askReads starts the next round if the pipeline admits it. A group of one must have applied an
// entry of its own term first: until then Raft's answer may be older than an acknowledged write.
func (q *readQueue) askReads() {
	if len(q.waiting) == 0 || q.r.lead == 0 {
		return
	}
	if q.r.lead == q.r.cfg.ID && q.r.appliedTerm != q.r.term {
		return
	}
	s := q.r.shard
	if a := q.pipeline.admit(s.now, len(q.asked)); a != admitNow {
		if a == admitAfterPause {
			s.retryAfterPause(q.r)
		}
		return
	}
	b := q.waiting[0]
	q.waiting = q.waiting[:0]
	q.asked = append(q.asked, b)
	s.noteRound(len(b.done))
	q.ask()
	b.first, b.started, q.pipeline.started = q.last, s.now, s.now
}

// ask requests a read index. The answer confirms every round that is in flight now.
func (q *readQueue) ask() {
	q.last++
	q.askTick = q.r.ticks
	ctx := make([]byte, 0, readContextBytes)
	ctx = binary.LittleEndian.AppendUint64(ctx, q.r.cfg.Incarnation)
	ctx = binary.LittleEndian.AppendUint64(ctx, q.last)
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
	case len(ctx) < readContextBytes || binary.LittleEndian.Uint64(ctx[16:]) != b.GetTerm():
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

// retryReads fails the reads that have timed out, and repeats an unanswered request under a new id.
func (q *readQueue) retryReads() {
	q.expire(&q.asked)
	q.expire(&q.waiting)
	q.expire(&q.known)
	if len(q.asked) > 0 && q.r.ticks-q.askTick > readRetryTicks && q.r.lead != 0 {
		q.ask()
	}
}

// expire fails the batches at the front of a list that have timed out.
func (q *readQueue) expire(list *[]*readBatch) {
	for len(*list) > 0 && q.r.ticks-(*list)[0].bornTick > readTicksMax {
		b := (*list)[0]
		*list = (*list)[1:]
		b.finish(ErrUnavailable)
	}
}

// readConfirmed takes Raft's answer to a request. It confirms the rounds that started no later than the request, so a
// lost answer is made up for by the next one.
func (q *readQueue) readConfirmed(ctx []byte, index uint64) {
	if grant, ok := decodeLeaseRequest(ctx); ok {
		q.r.readLeaseHolder.noteGrant(grant)
		return
	}
	if len(ctx) != readContextBytes || binary.LittleEndian.Uint64(ctx) != q.r.cfg.Incarnation {
		return
	}
	id := binary.LittleEndian.Uint64(ctx[8:])
	if id > q.last {
		return
	}
	n := 0
	for ; n < len(q.asked) && q.asked[n].first <= id; n++ {
		b := q.asked[n]
		if b.first == id {
			q.pipeline.completed(q.r.shard.now, b.started, 0)
		}
		b.index = index
		q.known = append(q.known, b)
	}
	q.asked = slices.Delete(q.asked, 0, n)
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
