package jetstream

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/stream"
)

// Bounds of fast batches: those of nats-server, and one of what waits on this server.
const (
	fastMax       = 1000 // of one stream at a time
	fastServerMax = 50_000
	fastBodyMax   = 16 << 20 // of messages of one batch that are not proposed yet
	fastFlowMax   = 500      // messages to an acknowledgement
	fastFlow      = 10       // if the publisher names none
)

// What a member of a fast batch does.
const (
	fastStart = iota
	fastAppend
	fastCommit
	fastCommitEnd // ends the batch, and is not stored
	fastPing      // asks how far the batch is
)

// fastMember is what a message says of its batch, in the subject for answers:
//
//	PREFIX.BATCH.FLOW.GAPS.SEQUENCE.OPERATION.$FI
type fastMember struct {
	id     string
	flow   uint16 // messages to an acknowledgement, at most
	gaps   bool   // those that are lost or refused do not end the batch
	number uint64
	op     int
}

// recordOverhead is the most that a message takes in a stream beyond its bytes in a batch.
const recordOverhead = 34

// isFast reports whether a reply address is that of a member of a fast batch.
func isFast(reply string) bool {
	subj, _ := broker.SplitAddress(reply)
	return strings.HasSuffix(subj, broker.FastBatchSuffix)
}

func parseFast(reply string) (f fastMember, ok bool) {
	subj, _ := broker.SplitAddress(reply)
	t := strings.Split(strings.TrimSuffix(subj, broker.FastBatchSuffix), ".")
	if len(t) < 6 {
		return f, false
	}
	t = t[len(t)-5:]
	op, errOp := strconv.ParseUint(t[4], 10, 8)
	number, errNumber := strconv.ParseUint(t[3], 10, 64)
	flow, errFlow := strconv.ParseUint(t[1], 10, 63)
	switch {
	case flow == 0 || errFlow != nil && !errors.Is(errFlow, strconv.ErrRange):
		flow = fastFlow
	case flow > math.MaxUint16:
		flow = math.MaxUint16
	}
	f = fastMember{id: t[0], flow: uint16(flow), gaps: t[2] == "ok", number: number, op: int(op)}
	ok = errOp == nil && op <= fastPing && errNumber == nil && number != 0 && number != math.MaxUint64 && (f.gaps || t[2] == "fail")
	switch f.op {
	case fastStart:
		ok = ok && number == 1
	case fastAppend, fastCommitEnd:
		ok = ok && number > 1
	}
	return f, ok
}

// fastBatches stores the messages of flow-controlled batches (ADR-50). The publisher does not wait for each of them: it learns now and then how
// far the batch is. The server of the client gathers what comes while one command is under way, and makes the next one of it.
type fastBatches struct {
	h *hosted

	mu  sync.Mutex
	all map[string]*fastBatch

	// What is to be done once mu is free, by one goroutine at a time, so that it is done in order.
	answers []fastAnswer
	offers  []fastOffer
	busy    bool
}

type fastAnswer struct {
	reply string
	data  []byte
}

type fastOffer struct {
	command []byte
	waiter  *fastWaiter
}

// unlock frees mu, and does what was decided while it was held.
func (b *fastBatches) unlock() {
	if b.busy {
		b.mu.Unlock()
		return
	}
	b.busy = true
	var out broker.Batch
	for len(b.answers)+len(b.offers) > 0 {
		answers, offers := b.answers, b.offers
		b.answers, b.offers = nil, nil
		b.mu.Unlock()
		for _, o := range offers {
			b.h.stream.Propose(o.command, o.waiter)
		}
		for _, a := range answers {
			b.h.account.Publish(&out, a.reply, "", nil, a.data)
		}
		out.Flush()
		b.mu.Lock()
	}
	b.busy = false
	b.mu.Unlock()
}

// fastBatch is one of them. Its numbers are those that the publisher gives to the messages.
type fastBatch struct {
	fastMember        // of the first message, but for number and op
	reply      string // of the newest message

	last  uint64 // that has come, or was given up
	done  uint64 // up to which all that came are stored or refused
	told  uint64 // up to which the publisher knows
	every uint16 // messages between acknowledgements, as announced to the publisher
	seq   uint64 // of the message stored last, in the stream
	ends  bool   // nothing more is taken, and the publisher waits for the end
	again bool   // what was stored last had been stored before

	waiting, underway fastGroup
	held              int64 // of batchesBytesMax
	seen              time.Duration
	idle              *time.Timer
}

// fastGroup is messages of one command.
type fastGroup struct {
	body    []byte
	numbers []uint64
}

// take takes a message whose subject for answers says that it belongs to a fast batch.
func (b *fastBatches) take(m *broker.Msg, why *api.Error) {
	f, ok := parseFast(m.Reply)
	cfg := b.h.stream.Config()
	switch {
	case !cfg.AllowBatchPublish:
		why = api.ErrBatchDisabled
	case !ok:
		why = api.ErrBatchPatternInvalid
	case len(f.id) > batchIDMax:
		why = api.ErrBatchIDInvalid
	default:
		b.mu.Lock()
		defer b.unlock()
		one, refused := b.find(&f)
		if refused == nil {
			if refused = b.h.svc.checkLevel(m); refused != nil {
				b.drop(one)
			}
		}
		if refused == nil {
			one.reply, one.seen = m.Reply, sinceEpoch()
			b.member(one, &f, m, why)
			return
		}
		why = refused
	}
	b.h.refuse(m, why)
}

// find gives the batch that a message belongs to; the first one begins it.
func (b *fastBatches) find(f *fastMember) (*fastBatch, *api.Error) {
	if one := b.all[f.id]; one != nil {
		return one, nil
	}
	switch {
	case f.number != 1 || f.op == fastPing:
		return nil, api.ErrBatchIDUnknown
	case len(b.all) >= fastMax:
		return nil, api.ErrBatchTooManyInflight
	case !b.h.svc.shares.fastBatches.take(b.h.account.Name(), 1):
		return nil, api.ErrBatchTooManyInflight
	}
	if b.all == nil {
		b.all = make(map[string]*fastBatch)
	}
	one := &fastBatch{fastMember: *f, every: min(f.flow, fastFlowMax)}
	one.id = strings.Clone(f.id)
	if b.all[one.id] = one; len(b.all) > 1 {
		one.every = 1 // It gets its share by and by.
	}
	one.idle = time.AfterFunc(batchIdleFor, func() { b.expire(one) })
	return one, nil
}

// expire forgets a batch of which nothing was heard for long.
func (b *fastBatches) expire(one *fastBatch) {
	b.mu.Lock()
	defer b.unlock()
	if left := one.seen + batchIdleFor - sinceEpoch(); left > 0 {
		one.idle.Reset(left)
	} else if b.all[one.id] == one && !one.ends {
		b.drop(one)
	}
}

// member takes a message of a batch; why, if not nil, speaks against storing it. The caller holds the lock, as for all below.
func (b *fastBatches) member(one *fastBatch, f *fastMember, m *broker.Msg, why *api.Error) {
	if f.op == fastPing {
		b.ping(one, f)
		return
	}
	if one.ends {
		return // The publisher waits for the end already.
	}
	if next := one.last + 1; f.number != next {
		b.tell(one, fastGap(next, f.number))
		if !one.gaps || f.number < next {
			b.end(one)
			return
		}
	}
	if f.op == fastCommitEnd {
		one.last = f.number - 1
		b.end(one)
		return
	}
	one.last = f.number
	if f.number == 1 && f.op == fastStart {
		b.tell(one, one.ack(0))
	}
	before, size := len(one.waiting.body), len(m.Subject)+len(m.Header)+len(m.Data)
	switch {
	case why == nil && before+size > fastBodyMax && before > 0:
		why = api.ErrTooManyRequests // It ignores flow control.
	case why == nil && !b.h.svc.shares.batchBytes.fits(b.h.account.Name(), int64(size)):
		why = api.ErrTooManyRequests
	case why == nil && !b.h.stream.Fits(proposalOf(m), before+recordOverhead*len(one.waiting.numbers)):
		why = api.ErrAccountResourcesExceeded
	}
	if why == nil {
		one.waiting.numbers = append(one.waiting.numbers, f.number)
		one.waiting.body = stream.AppendMember(one.waiting.body, m.Subject, stream.WithoutHeader(m.Header, api.RequiredLevelHeader), m.Data)
		b.hold(one, len(one.waiting.body)-before)
	} else if b.refused(one, f.number, why); b.all[one.id] != one {
		return
	}
	if f.op == fastCommit {
		one.ends = true
	}
	b.propose(one)
}

// ping answers how far a batch is, and finds out that its newest messages were lost.
func (b *fastBatches) ping(one *fastBatch, f *fastMember) {
	told := one.told
	if f.number > one.last && !one.ends {
		b.tell(one, fastGap(one.last+1, f.number+1))
		if !one.gaps {
			b.end(one)
			return
		}
		one.last = f.number
		b.settle(one)
	}
	if b.all[one.id] == one && one.told == told {
		b.tell(one, one.ack(one.told))
	}
}

// refused notes that a message is not stored. Without gaps it is the end of the batch.
func (b *fastBatches) refused(one *fastBatch, number uint64, why *api.Error) {
	if !one.gaps && number == 1 { // It has not even begun.
		b.answer(one, &api.PubAck{Err: why})
		b.drop(one)
		return
	}
	b.tell(one, api.FastError(number, why))
	if number == one.last && one.ends || !one.gaps {
		one.last = number - 1
	}
	if one.gaps {
		return
	}
	one.ends = true
	if n := len(one.waiting.numbers); n > 0 && one.waiting.numbers[n-1] > number { // All that wait came behind it.
		b.hold(one, -len(one.waiting.body))
		one.waiting = fastGroup{}
	}
}

// hold counts what the server keeps of a batch until it is stored.
func (b *fastBatches) hold(one *fastBatch, bytes int) {
	one.held += int64(bytes)
	b.h.svc.shares.batchBytes.add(b.h.account.Name(), int64(bytes))
}

// end lets a batch end with what has come.
func (b *fastBatches) end(one *fastBatch) {
	one.ends = true
	b.propose(one)
}

// propose makes a command of what waits, unless there is one under way.
func (b *fastBatches) propose(one *fastBatch) {
	if len(one.underway.numbers) > 0 {
		return
	}
	if len(one.waiting.numbers) == 0 {
		b.settle(one)
		return
	}
	one.underway, one.waiting = one.waiting, fastGroup{one.underway.body[:0], one.underway.numbers[:0]}
	b.offers = append(b.offers, fastOffer{stream.EncodeFast(one.gaps, one.underway.body), &fastWaiter{b, one}})
}

// fastWaiter hears of one command of a batch.
type fastWaiter struct {
	b   *fastBatches
	one *fastBatch
}

func (w *fastWaiter) Done(result any, err error) {
	b, one := w.b, w.one
	b.mu.Lock()
	defer b.unlock()
	var r *stream.Result
	if err == nil {
		r = result.(*stream.Result)
		if len(r.Republish) > 0 {
			b.h.svc.replies.republish(b.h.account, r.Republish)
		}
		err = asError(r.Err)
	}
	if b.all[one.id] != one {
		return // It was given up.
	}
	if err != nil {
		b.fail(one, refusalBy(b.h.stream, err))
		return
	}
	numbers := one.underway.numbers
	if r.Seq != 0 && (!r.Duplicate || one.seq == 0) {
		one.seq, one.again = r.Seq, r.Duplicate
	}
	one.done = numbers[len(numbers)-1]
	for _, m := range r.Refused {
		if m.At < uint64(len(numbers)) {
			b.refused(one, numbers[m.At], m.Err)
		}
		if b.all[one.id] != one {
			return
		}
	}
	b.hold(one, -len(one.underway.body))
	one.underway.numbers, one.underway.body = numbers[:0], one.underway.body[:0]
	b.propose(one)
	if b.all[one.id] == one {
		b.flow(one)
	}
}

func asError(e *api.Error) error {
	if e == nil {
		return nil
	}
	return e
}

// fail ends a batch of which a command has failed as a whole. If nobody knows whether it was executed, nothing is said of it: the publisher asks,
// and hears that there is no such batch.
func (b *fastBatches) fail(one *fastBatch, why *api.Error) {
	if why != nil {
		b.answer(one, &api.PubAck{Err: why})
	}
	b.drop(one)
}

// settle is for a batch of which nothing is left to be stored.
func (b *fastBatches) settle(one *fastBatch) {
	if len(one.underway.numbers)+len(one.waiting.numbers) > 0 {
		return
	}
	one.done = one.last
	if !one.ends {
		b.flow(one)
		return
	}
	p := &api.PubAck{Seq: one.seq, Batch: one.id, Count: one.last}
	p.Duplicate = one.again && one.last == 1
	b.answer(one, p)
	b.drop(one)
}

// flow tells the publisher how far the batch is, if it is time to, and how often it gets acknowledgements from now on: the fewer others there are the less
// often.
func (b *fastBatches) flow(one *fastBatch) {
	every := uint64(one.every)
	if one.done < one.told+every {
		return
	}
	one.told += (one.done - one.told) / every * every
	share := min(uint16(max(fastFlowMax/len(b.all), 1)), one.fastMember.flow)
	if one.every < share {
		one.every = uint16(min(2*uint32(one.every), uint32(share)))
	} else {
		one.every = max(one.every/2, share)
	}
	b.tell(one, one.ack(one.told))
}

func (one *fastBatch) ack(number uint64) []byte {
	j := strconv.AppendUint([]byte(`{"type":"ack","seq":`), number, 10)
	j = strconv.AppendUint(append(j, `,"msgs":`...), uint64(one.every), 10)
	return append(j, '}')
}

func fastGap(expected, came uint64) []byte {
	j := strconv.AppendUint([]byte(`{"type":"gap","last_seq":`), expected, 10)
	j = strconv.AppendUint(append(j, `,"seq":`...), came, 10)
	return append(j, '}')
}

// tell sends the publisher something about a batch.
func (b *fastBatches) tell(one *fastBatch, what []byte) {
	b.answers = append(b.answers, fastAnswer{one.reply, what})
}

// answer ends a batch for its publisher.
func (b *fastBatches) answer(one *fastBatch, p *api.PubAck) {
	if !b.h.stream.Config().NoAck {
		p.Stream, p.Domain = b.h.stream.Name(), b.h.svc.opts.Domain
		b.tell(one, p.AppendJSON(nil))
	}
}

// drop forgets a batch.
func (b *fastBatches) drop(one *fastBatch) {
	if b.all[one.id] == one {
		one.idle.Stop()
		delete(b.all, one.id)
		b.h.svc.shares.fastBatches.add(b.h.account.Name(), -1)
		b.h.svc.shares.batchBytes.add(b.h.account.Name(), -one.held)
	}
}

// stop forgets all.
func (b *fastBatches) stop() {
	b.mu.Lock()
	defer b.unlock()
	for _, one := range b.all { // order: each is dropped alone
		b.drop(one)
	}
}
