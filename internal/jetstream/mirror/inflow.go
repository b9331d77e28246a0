package mirror

import (
	"bytes"
	"encoding/json"
	"errors"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/consumer"
	"github.com/cleatkv/cleat/internal/subject"
)

// inflow buffers the messages that a consumer on the origin stream has delivered and the destination has not stored
// yet. It detects lost messages by gaps in the consumer sequence. Messages stay buffered until they are stored, so the
// copier can read them again after a failed proposal.
type inflow struct {
	named bool // the consumer is not recreated, so it may redeliver and may be reset by others

	count  uint64 // deliveries of the consumer so far
	newest uint64 // sequence of the newest message received, even if unwanted; 0 if none
	base   uint64 // all messages up to this sequence are stored
	end    uint64 // all messages up to this sequence were received
	msgs   []storage.Message
	bytes  int
	behind uint64 // the pending count that came with the newest message
	tail   uint64 // the newest message with a pending count of zero
	idle   bool   // a heartbeat confirmed that the origin has nothing after end

	fed        bool            // the consumer has confirmed the feed
	events     []api.FeedEvent // that the copier has not taken
	eventBytes int

	answered   flowRequest // the previous answer, with the position that it acknowledged
	answeredAt uint64      // deliveries before its request
	repeats    int         // consecutive answers that changed nothing

	flow   []flowRequest
	asked  string // the flow control request that the consumer reports as open, although it was answered
	stalls int    // how often it has reported that
	probed bool   // a probe has made the round trip since the first answer to asked
	broken error  // set once a message is lost or the consumer is gone; later messages are ignored
}

// flowRequest is a flow control request from the origin's consumer. It is answered once the copier has read all
// messages that arrived before it.
type flowRequest struct {
	reply      string
	seq, count uint64
}

var (
	errInflowGap   = errors.New("messages from the origin stream were lost in transit")
	errInflowEnded = errors.New("the consumer that reads the origin stream has stopped")
	errInflowFull  = errors.New("the origin stream sent more data than flow control allows")
)

// inflowBytesMax bounds the buffer. Flow control keeps a correct origin below it.
const inflowBytesMax = 128 << 20

// stallsMax is how many times the origin's consumer may report that it is waiting for a flow control reply that was
// already sent. More reports mean either that the replies are being lost, or that old reports were queued on a slow
// link. A round trip to the origin (see probe) distinguishes the two cases.
const stallsMax = 3

// flowPrefix starts the reply subjects of a consumer's flow control requests.
const flowPrefix = "$JS.FC."

func isFlow(subj string) bool {
	return strings.HasPrefix(subj, flowPrefix) && subject.ValidLiteral(subj)
}

// begin resets the buffer for a new consumer, which delivers the messages that follow the given sequence. named is true
// for a durable consumer.
func (f *inflow) begin(after uint64, named bool) { *f = inflow{named: named, base: after, end: after} }

// starts records where the origin's consumer starts, as given in the reply to its create request. The consumer delivers
// the messages that follow the given sequence. The named parameter is true for a durable consumer.
func (f *inflow) starts(after uint64, named bool) {
	f.named = named
	if f.count == 0 && after > f.end {
		f.end = after
	}
}

// take handles a message on the consumer's deliver subject.
func (f *inflow) take(subj, reply string, block, data []byte) {
	if f.broken != nil {
		return
	}
	if status, ok := header.CutStatus(block); ok && reply == "" && !f.named && bytes.HasPrefix(status, []byte("100 "+api.RemovalsDescription)) {
		f.takeEvent(data)
		return
	} else if ok && len(data) == 0 {
		if bytes.HasPrefix(status, []byte("100 ")) {
			f.control(reply, block)
		} else {
			f.broken = errInflowEnded
		}
		return
	}
	s, ok := consumer.ParseSent(reply)
	switch {
	case !ok:
		return // The message is from another consumer.
	case s.Seq == f.count+1:
	case s.Seq == 1 && f.named: // The consumer was reset.
	case s.Seq <= f.count && f.named: // The message was sent before the consumer was reset.
		return
	default:
		f.broken = errInflowGap
		return
	}
	f.count, f.newest, f.behind = s.Seq, s.StreamSeq, s.Pending
	f.asked, f.stalls, f.idle = "", 0, false
	if s.StreamSeq <= f.end {
		return // The copy already has this message.
	}
	f.end = s.StreamSeq
	if s.Pending == 0 {
		f.tail = f.end
	}
	f.bytes += len(block) + len(data)
	if f.bytes > inflowBytesMax {
		f.broken = errInflowFull
		return
	}
	f.msgs = append(f.msgs, storage.Message{
		Seq: s.StreamSeq, Time: s.Time, Subject: subj, Header: bytes.Clone(block), Data: bytes.Clone(data),
	})
}

// takeEvent handles an api.FeedEvent.
func (f *inflow) takeEvent(body []byte) {
	var e api.FeedEvent
	switch f.eventBytes += len(body); {
	case json.Unmarshal(body, &e) != nil || e.Seq != f.count+1:
		f.broken = errInflowGap
	case e.NewEpoch:
		f.broken = errInflowEnded // The copier checks its origin before it continues.
	case f.eventBytes > inflowBytesMax:
		f.broken = errInflowFull
	default:
		f.count, f.fed, f.events = e.Seq, true, append(f.events, e)
		f.idle = e.Current
		if e.Current {
			f.end, f.behind = max(f.end, e.Revision), 0
		}
	}
}

func (f *inflow) dropEvents(n int) {
	f.events = f.events[n:]
	if len(f.events) == 0 {
		f.events, f.eventBytes = nil, 0
	}
}

// control handles a flow control request or a heartbeat. It replies only on flow control subjects, so that the origin
// cannot make this server publish elsewhere.
func (f *inflow) control(reply string, block []byte) {
	if reply != "" {
		if waits, _ := broker.SplitAddress(reply); isFlow(waits) {
			f.flow = append(f.flow, flowRequest{reply: waits, seq: f.newest, count: f.count})
		}
		return
	}
	count, _ := strconv.ParseUint(string(header.Get(block, "Nats-Last-Consumer")), 10, 64)
	if count != f.count && count != 0 {
		if !f.named || count > f.count {
			f.broken = errInflowGap
		}
		return
	}
	waits := string(header.Get(block, "Nats-Consumer-Stalled"))
	if !isFlow(waits) {
		f.asked, f.stalls = "", 0
		if last, err := strconv.ParseUint(string(header.Get(block, "Nats-Last-Stream")), 10, 64); err == nil && !f.named {
			f.end = max(f.end, last)
		}
		f.idle = count == f.count && (!f.named || f.behind == 0)
		if f.idle {
			f.behind = 0 // The origin may have removed the messages that were pending.
		}
		return
	}
	for _, q := range f.flow {
		if q.reply == waits {
			return // It will be answered.
		}
	}
	if waits != f.asked {
		f.asked, f.stalls, f.probed = waits, 0, false
	}
	f.stalls++
	if f.stalls > stallsMax && f.probed {
		f.broken = api.ErrSourceConsumerStalled
		return
	}
	f.flow = append(f.flow, flowRequest{reply: waits, seq: f.newest, count: f.count})
}

// needsProbe reports whether the origin's consumer keeps reporting a flow control stall, and no round trip to the
// origin has yet confirmed that our reply had time to arrive.
func (f *inflow) needsProbe() bool { return f.stalls > 1 && !f.probed }

// probeReturned records the reply to a probe. The origin's consumer has now had time to receive our flow control reply,
// so if it still reports a stall, that reply was lost.
func (f *inflow) probeReturned() { f.probed, f.stalls = true, 0 }

// page returns the buffered messages, starting at sequence from; see originReader.
func (f *inflow) page(from uint64) page {
	first, _ := slices.BinarySearchFunc(f.msgs, from, bySeq)
	pg := page{newest: f.tail}
	size := 0
	for _, m := range f.msgs[first:] {
		if len(pg.msgs) == pageMsgsMax || size >= pageBytesMax {
			return pg
		}
		pg.msgs = append(pg.msgs, m)
		size += len(m.Header) + len(m.Data)
		pg.through = m.Seq
	}
	pg.through, pg.current = max(f.end, from-1), f.idle
	pg.blocked = f.repeats >= 2
	if pg.blocked {
		f.repeats = 0
	}
	return pg
}

// settled drops from the buffer the messages that the destination has stored; see originReader.settled for the
// parameters. It returns the flow control requests to answer now: those whose preceding messages the copier has read.
// Waiting until they are stored could deadlock, because a transaction can be larger than the amount that the origin
// sends without a reply. Each reply still acknowledges only stored messages.
func (f *inflow) settled(stored, read uint64) (answers []flowRequest) {
	n := 0
	for n < len(f.msgs) && f.msgs[n].Seq <= stored {
		f.bytes -= len(f.msgs[n].Header) + len(f.msgs[n].Data)
		f.msgs[n] = storage.Message{}
		n++
	}
	f.msgs = f.msgs[n:]
	if len(f.msgs) == 0 {
		f.msgs = nil
	}
	f.base = max(f.base, min(stored, f.end))
	for ; len(f.flow) > 0 && f.flow[0].seq <= read; f.flow = f.flow[1:] {
		q := f.flow[0]
		if q.seq > stored {
			held, _ := slices.BinarySearchFunc(f.msgs, q.seq+1, bySeq)
			q.seq, q.count = stored, q.count-min(uint64(held), q.count)
		}
		switch {
		case q.reply == f.answered.reply:
		case f.named && q.seq == f.answered.seq && f.flow[0].count == f.answeredAt:
			f.repeats++
		default:
			f.repeats = 0
		}
		f.answered, f.answeredAt = q, f.flow[0].count
		answers = append(answers, q)
	}
	return answers
}

// lag returns the number of the origin's messages that the destination stream has not stored yet.
func (f *inflow) lag() uint64 { return f.behind + uint64(len(f.msgs)) }
