package ingest

import (
	"errors"
	"math"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
)

// Limits on fast batches. They match nats-server's. cleat adds batchBodyMax.
const (
	fastMax     = 1000 // open batches per stream
	fastFlowMax = 500  // messages per acknowledgement
	fastFlow    = 10   // the default if the publisher specifies none
)

// The operations of a fast batch message.
const (
	fastStart = iota
	fastAppend
	fastCommit
	fastCommitEnd // ends the batch, and is not stored
	fastPing      // asks for the batch's progress
)

// fastMember holds the batch parameters of a message, which are encoded in its reply subject:
//
//	PREFIX.BATCH.FLOW.GAPS.SEQUENCE.OPERATION.$FI
type fastMember struct {
	id     string
	flow   uint16 // maximum messages per acknowledgement
	gaps   bool   // lost or rejected messages do not end the batch
	number uint64
	op     int
}

// recordOverhead is the maximum number of bytes by which a stored message is larger than its encoding in a batch
// command.
const recordOverhead = 34

// isFast reports whether a reply address belongs to a fast batch message.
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

// fastBatches stores the messages of flow-controlled batches (NATS ADR-50). The publisher does not wait for each
// message, but receives periodic acknowledgements. The client's server keeps one command per batch in flight, and
// collects the messages that arrive meanwhile for the next command.
type fastBatches struct {
	h *Handler

	mu  sync.Mutex
	all map[batchKey]*fastBatch

	// Replies and proposals that were queued while mu was held, to be sent after it is released. Only one goroutine
	// sends them at a time, which keeps them in order.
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

// unlock releases mu, and sends the proposals and replies that were queued while it was held.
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
			b.h.opts.Account.Publish(&out, a.reply, "", nil, a.data)
		}
		out.Flush()
		b.mu.Lock()
	}
	b.busy = false
	b.mu.Unlock()
}

// fastBatch is one open batch. Its messages are identified by the numbers that the publisher gives them, not by stream
// sequences.
type fastBatch struct {
	key        batchKey
	fastMember        // from the first message; number and op are unused
	reply      string // of the newest message

	last      uint64 // the last number that was received or reported as lost
	done      uint64 // all received messages up to this number are stored or rejected
	acked     uint64 // the last number acknowledged to the publisher
	every     uint16 // messages between acknowledgements, as announced to the publisher
	seq       uint64 // the stream sequence of the last stored message
	ends      bool   // the batch accepts no more messages, and the publisher awaits the final reply
	duplicate bool   // the last stored message was a duplicate

	waiting, inflight fastGroup
	held              int64 // bytes taken from the account's BatchBytes
	seen              time.Time
	idle              *time.Timer
}

// fastGroup holds the messages of one command.
type fastGroup struct {
	body    []byte
	numbers []uint64
}

// take handles a message whose reply subject marks it as part of a fast batch; see fastBatches. why is the error if
// Handler.admit has rejected the message.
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
		one, refused := b.find(batchKeyOf(m, f.id), &f)
		if refused == nil {
			if refused = b.h.opts.CheckLevel(m); refused != nil {
				b.drop(one)
			}
		}
		if refused == nil {
			one.reply, one.seen = m.Reply, time.Now()
			b.member(one, &f, m, why)
			return
		}
		why = refused
	}
	b.h.refuse(m, why)
}

// find returns the batch of a message. The first message creates it.
func (b *fastBatches) find(key batchKey, f *fastMember) (*fastBatch, *api.Error) {
	if one := b.all[key]; one != nil {
		return one, nil
	}
	switch {
	case f.number != 1 || f.op == fastPing:
		return nil, api.ErrBatchIDUnknown
	case len(b.all) >= fastMax:
		return nil, api.ErrBatchTooManyInflight
	case !b.h.opts.Tenant.FastBatches.Take(1):
		return nil, api.ErrBatchTooManyInflight
	}
	if b.all == nil {
		b.all = make(map[batchKey]*fastBatch)
	}
	key.id = strings.Clone(key.id)
	one := &fastBatch{key: key, fastMember: *f, every: min(f.flow, fastFlowMax)}
	one.id = key.id
	b.all[one.key] = one
	if len(b.all) > 1 {
		one.every = 1 // flow raises this gradually to its share.
	}
	one.idle = time.AfterFunc(batchIdleFor, func() { b.expire(one) })
	return one, nil
}

// expire drops a batch that has been idle for too long.
func (b *fastBatches) expire(one *fastBatch) {
	b.mu.Lock()
	defer b.unlock()
	if left := batchIdleFor - time.Since(one.seen); left > 0 {
		one.idle.Reset(left)
	} else if b.all[one.key] == one && !one.ends {
		b.drop(one)
	}
}

// member adds a message to its batch. why is the error if Handler.admit has rejected the message, and otherwise nil. The
// caller holds the lock, here and in all methods below.
func (b *fastBatches) member(one *fastBatch, f *fastMember, m *broker.Msg, why *api.Error) {
	if f.op == fastPing {
		b.ping(one, f)
		return
	}
	if one.ends {
		return // The batch is already ending.
	}
	if next := one.last + 1; f.number != next {
		b.queueReply(one, fastGap(next, f.number))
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
		b.queueReply(one, one.ack(0))
	}
	before, size := len(one.waiting.body), len(m.Subject)+len(m.Header)+len(m.Data)
	switch {
	case why == nil && before+size > batchBodyMax && before > 0:
		why = api.ErrTooManyRequests // The publisher is ignoring flow control.
	case why == nil && !b.hasRoom(one, int64(size)):
		why = api.ErrTooManyRequests
	case why == nil && !b.h.stream.Fits(proposalOf(m), before+recordOverhead*len(one.waiting.numbers)):
		why = api.ErrAccountResourcesExceeded
	}
	if why == nil {
		one.waiting.numbers = append(one.waiting.numbers, f.number)
		one.waiting.body = stream.AppendMember(one.waiting.body, m.Subject, header.RemoveFirst(m.Header, api.RequiredLevelHeader), m.Data)
		b.hold(one, len(one.waiting.body)-before)
	} else {
		b.refused(one, f.number, why)
		if b.all[one.key] != one {
			return
		}
	}
	if f.op == fastCommit {
		one.ends = true
	}
	b.propose(one)
}

// ping answers a publisher's ping with the batch's progress. The ping carries the number of the last message sent,
// which shows whether any were lost.
func (b *fastBatches) ping(one *fastBatch, f *fastMember) {
	acked := one.acked
	if f.number > one.last && !one.ends {
		b.queueReply(one, fastGap(one.last+1, f.number+1))
		if !one.gaps {
			b.end(one)
			return
		}
		one.last = f.number
		b.settle(one)
	}
	if b.all[one.key] == one && one.acked == acked {
		b.queueReply(one, one.ack(one.acked))
	}
}

// refused tells the publisher that a message was rejected. That ends the batch, unless the publisher has chosen to
// tolerate missing messages (one.gaps).
func (b *fastBatches) refused(one *fastBatch, number uint64, why *api.Error) {
	if !one.gaps && number == 1 { // Nothing has been stored yet.
		b.answer(one, &api.PubAck{Err: why})
		b.drop(one)
		return
	}
	b.queueReply(one, api.FastError(number, why))
	if number == one.last && one.ends || !one.gaps {
		one.last = number - 1
	}
	if one.gaps {
		return
	}
	one.ends = true
	if n := len(one.waiting.numbers); n > 0 && one.waiting.numbers[n-1] > number { // All buffered messages follow the rejected one.
		b.hold(one, -len(one.waiting.body))
		one.waiting = fastGroup{}
	}
}

// hasRoom reports whether the batch may buffer another message.
func (b *fastBatches) hasRoom(one *fastBatch, bytes int64) bool {
	t := b.h.opts.Tenant
	return t.BatchBytes.Fits(bytes) && t.Server.Batches.Fits(one.held, bytes)
}

// hold adds bytes, which may be negative, to the buffered bytes of the batch and of its account.
func (b *fastBatches) hold(one *fastBatch, bytes int) {
	one.held += int64(bytes)
	b.h.opts.Tenant.BatchBytes.Add(int64(bytes))
	b.h.opts.Tenant.Server.Batches.Add(int64(bytes))
}

// end completes a batch with the messages received so far.
func (b *fastBatches) end(one *fastBatch) {
	one.ends = true
	b.propose(one)
}

// propose proposes the buffered messages as one command, unless a command is in flight.
func (b *fastBatches) propose(one *fastBatch) {
	if len(one.inflight.numbers) > 0 {
		return
	}
	if len(one.waiting.numbers) == 0 {
		b.settle(one)
		return
	}
	one.inflight, one.waiting = one.waiting, fastGroup{one.inflight.body[:0], one.inflight.numbers[:0]}
	b.offers = append(b.offers, fastOffer{stream.EncodeFast(one.gaps, one.inflight.body), &fastWaiter{b, one}})
}

// fastWaiter receives the outcome of one command of a batch.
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
			b.h.opts.Acks.Republish(b.h.opts.Account, r.Republish)
		}
		err = asError(r.Err)
	}
	if b.all[one.key] != one {
		return // The batch was dropped.
	}
	if err != nil {
		b.fail(one, b.h.stream.Refusal(err))
		return
	}
	numbers := one.inflight.numbers
	if r.Seq != 0 && (!r.Duplicate || one.seq == 0) {
		one.seq, one.duplicate = r.Seq, r.Duplicate
	}
	one.done = numbers[len(numbers)-1]
	for _, m := range r.Refused {
		if m.At < uint64(len(numbers)) {
			b.refused(one, numbers[m.At], m.Err)
		}
		if b.all[one.key] != one {
			return
		}
	}
	b.hold(one, -len(one.inflight.body))
	one.inflight.numbers, one.inflight.body = numbers[:0], one.inflight.body[:0]
	b.propose(one)
	if b.all[one.key] == one {
		b.flow(one)
	}
}

func asError(e *api.Error) error {
	if e == nil {
		return nil
	}
	return e
}

// fail ends a batch after one of its commands has failed. If the outcome is unknown (why is nil), it sends no reply,
// and the publisher's next ping finds that the batch no longer exists.
func (b *fastBatches) fail(one *fastBatch, why *api.Error) {
	if why != nil {
		b.answer(one, &api.PubAck{Err: why})
	}
	b.drop(one)
}

// settle acknowledges a batch's progress, or completes the batch, once none of its messages is waiting to be stored.
func (b *fastBatches) settle(one *fastBatch) {
	if len(one.inflight.numbers)+len(one.waiting.numbers) > 0 {
		return
	}
	one.done = one.last
	if !one.ends {
		b.flow(one)
		return
	}
	p := &api.PubAck{Seq: one.seq, Batch: one.id, Count: one.last}
	p.Duplicate = one.duplicate && one.last == 1
	b.answer(one, p)
	b.drop(one)
}

// flow acknowledges the batch's progress once enough messages have been stored. Each acknowledgement also tells the
// publisher after how many messages to expect another. That interval shrinks when many batches are open, to limit
// buffering.
func (b *fastBatches) flow(one *fastBatch) {
	every := uint64(one.every)
	if one.done < one.acked+every {
		return
	}
	one.acked += (one.done - one.acked) / every * every
	share := min(uint16(max(fastFlowMax/len(b.all), 1)), one.fastMember.flow)
	if one.every < share {
		one.every = uint16(min(2*uint32(one.every), uint32(share)))
	} else {
		one.every = max(one.every/2, share)
	}
	b.queueReply(one, one.ack(one.acked))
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

// queueReply queues a reply to the publisher.
func (b *fastBatches) queueReply(one *fastBatch, what []byte) {
	b.answers = append(b.answers, fastAnswer{one.reply, what})
}

// answer queues the final reply of a batch.
func (b *fastBatches) answer(one *fastBatch, p *api.PubAck) {
	if !b.h.stream.Config().NoAck {
		p.Stream, p.Domain = b.h.stream.Name(), b.h.opts.Server.Domain
		b.queueReply(one, p.AppendJSON(nil))
	}
}

// drop removes a batch and releases its share of the limits.
func (b *fastBatches) drop(one *fastBatch) {
	if b.all[one.key] == one {
		one.idle.Stop()
		delete(b.all, one.key)
		b.h.opts.Tenant.FastBatches.Add(-1)
		b.h.opts.Tenant.BatchBytes.Add(-one.held)
		b.h.opts.Tenant.Server.Batches.Add(-one.held)
	}
}

// stop drops all open batches.
func (b *fastBatches) stop() {
	b.mu.Lock()
	defer b.unlock()
	for _, one := range b.all { // order: each is dropped alone
		b.drop(one)
	}
}
