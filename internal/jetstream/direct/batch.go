package direct

import (
	"errors"
	"math"
	"strconv"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/subject"
)

const (
	batchBytesMax = 64 << 20 // of one answer, unless the request says otherwise
	multiLastMax  = 1024     // subjects in one answer
	wildcardsMax  = 1024     // filters with wildcards in one request, each of which may scan the stream

	// A batch pauses when its client has this much unsent, longer each time, and gives up on one
	// that takes too long in all.
	batchBacklogMax   = 4 << 20
	batchPauseMin     = 2 * time.Millisecond
	batchPauseMax     = 256 * time.Millisecond
	batchPausesMax    = 10 * time.Second
	batchFlushed      = 64      // messages between flushes
	batchFlushedBytes = 1 << 20 // bytes between flushes
)

// sequence sends a series of messages to one requester.
type sequence struct {
	*answer
	req     *api.MsgGetRequest
	pending uint64 // messages that match and were not sent
	last    uint64 // the sequence sent last
	left    int    // messages that may still be sent
	bytes   int    // bytes that may still be sent
	sent    int
	queued  int  // bytes since the last flush
	failed  bool // and it was said

	pause, paused time.Duration // the last one, and all together

	claim  broker.Claim
	waited time.Duration // for the claim, in total
}

func (w *answer) newSequence(req *api.MsgGetRequest, pending uint64) *sequence {
	s := &sequence{answer: w, req: req, pending: pending, left: req.Batch, bytes: req.MaxBytes}
	s.claim.Kind = broker.ClaimSeries
	if s.left <= 0 {
		s.left = math.MaxInt
	}
	if s.bytes <= 0 {
		s.bytes = batchBytesMax
	}
	return s
}

// send sends one message and reports whether there may be more. The one that goes past the bytes is the last.
func (s *sequence) send(msg *storage.Message) (more bool) {
	size := len(msg.Subject) + len(msg.Header) + len(msg.Data)
	if s.pending > 0 {
		s.pending--
	}
	if s.req.NoHeaders && len(s.req.MultiLast) == 0 {
		s.d.opts.Account.PublishPrivate(s.out, s.reply, "", nil, msg.Data)
	} else {
		s.message(msg, func(h []byte) []byte {
			h = header.AppendUint(h, stream.HdrNumPending, s.pending)
			return header.AppendUint(h, stream.HdrLastSequence, s.last)
		})
	}
	s.claim.Release()
	s.last = msg.Seq
	s.left--
	s.bytes -= size
	s.sent++
	s.queued += size
	return s.left > 0 && s.bytes > 0
}

// keepsUp waits for a requester that is slow, and reports whether to go on.
func (s *sequence) keepsUp() bool {
	if s.sent%batchFlushed != 0 && s.queued < batchFlushedBytes {
		return true
	}
	s.queued = 0
	s.out.Flush()
	if s.out.Backlog() <= batchBacklogMax {
		s.pause = 0
		return true
	}
	s.pause = min(max(2*s.pause, batchPauseMin), batchPauseMax)
	s.paused += s.pause
	return s.d.opts.Tenant.Scans.Pause(s.pause) && s.paused < batchPausesMax && s.d.opts.Account.Interest(s.reply, "")
}

// end says that the answer is complete.
func (s *sequence) end(upTo uint64) {
	line := "204 EOB\r\n" + stream.HdrNumPending + ": " + strconv.FormatUint(s.pending, 10) +
		"\r\n" + stream.HdrLastSequence + ": " + strconv.FormatUint(s.last, 10)
	if upTo > 0 {
		line += "\r\nNats-UpTo-Sequence: " + strconv.FormatUint(upTo, 10)
	}
	s.status(line)
}

// batch sends messages from a place in the stream on, as of one moment.
func (w *answer) batch(m *stream.Stream, req *api.MsgGetRequest) {
	held := m.Freeze()
	defer held.Release()
	from := max(req.Seq, 1)
	if req.StartTime != nil {
		from = held.SeqAtTime(api.Nanos(*req.StartTime))
	}
	filters := stream.FilterList(req.NextFor)
	seq, _, ok := held.NextSeq(filters, from)
	pending := held.Count(filters, from, false)
	if err := held.Err(); err != nil || !ok {
		w.one(nil, false, err, false)
		return
	}
	s := w.newSequence(req, pending)
	for more := true; ok && more; seq, _, ok = held.NextSeq(filters, seq+1) {
		more = s.load(m, held, seq)
		if s.failed {
			return
		}
	}
	if err := held.Err(); err != nil {
		w.broken(err)
		return
	}
	s.end(0)
}

// load sends a message that is held, and reports whether there may be more. No message stays in memory during a wait.
func (s *sequence) load(m *stream.Stream, held storage.Frozen, seq uint64) (more bool) {
	defer s.claim.Release()
	for {
		if more, admitted := s.try(m, held, seq); admitted {
			return more && s.keepsUp()
		}
		if !s.awaitRoom() {
			return false
		}
	}
}

// try is load without the waits.
func (s *sequence) try(m *stream.Stream, held storage.Frozen, seq uint64) (more, admitted bool) {
	msg, err := held.Load(seq)
	if err != nil { // Damaged or erased: the stream can tell.
		var ok bool
		if msg, ok, err = m.Get(seq); err != nil {
			s.failed = true
			s.broken(err)
			return false, true
		} else if !ok {
			s.pending--
			return true, true
		}
	}
	if !s.claim.Admit(s.d.opts.Account, s.reply, msg.Data) {
		return false, false
	}
	return s.send(&msg), true
}

// multiLast sends the newest message of every subject that matches, as of one moment.
func (w *answer) multiLast(m *stream.Stream, req *api.MsgGetRequest) {
	wildcards := 0
	for _, filter := range req.MultiLast {
		if subject.HasWildcard(filter) {
			wildcards++
		}
	}
	if wildcards > wildcardsMax {
		w.status(statusTooMany)
		return
	}
	upTo := req.UpToSeq
	if req.UpToTime != nil {
		var err error
		if upTo, err = m.SeqAtTime(*req.UpToTime); err != nil {
			w.broken(err)
			return
		}
		if upTo <= 1 {
			w.status(statusNoResults)
			return
		}
		upTo--
	}
	held, seqs, bound, err := m.MultiLast(req.MultiLast, upTo, multiLastMax)
	if errors.Is(err, stream.ErrTooMany) {
		w.status(statusTooMany)
		return
	}
	if err != nil {
		w.broken(err)
		return
	}
	defer held.Release()
	if len(seqs) == 0 {
		w.status(statusNoResults)
		return
	}
	for len(seqs) > 0 && seqs[0] < req.Seq { // They were on the pages before.
		seqs = seqs[1:]
	}
	s := w.newSequence(req, uint64(len(seqs)))
	for _, seq := range seqs {
		if more := s.load(m, held, seq); s.failed {
			return
		} else if !more {
			break
		}
	}
	s.end(bound)
}
