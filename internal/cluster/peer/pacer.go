package peer

import (
	"time"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

const (
	// turnBytesMax bounds the bytes that one flow sends in its turn.
	turnBytesMax = 256 << 10
	// skipBytesMin is how much light flows may send beyond even the smallest window.
	skipBytesMin = 8 << 10
)

// pacer decides when the frames of one connection enter its send buffer, after which their order is final. While the
// window has room, they all do immediately. Otherwise they wait by flow, and the flows take turns as pongs make room.
// The outbox's lock guards it.
type pacer struct {
	window *window
	burst  burst

	// Offsets in the connection's bytes, without pings.
	sent, pinged, confirmed int64

	// skipped is the size of the frames that were sent beyond the window, less the bytes sent in turns since. It lets
	// light flows pass without delay, but never take more than half of a full link.
	skipped int64

	flows   map[Flow]*backlog
	turns   []*backlog // the same, in the order of their next turns
	waiting int        // the size of all their frames
}

// backlog holds the waiting frames of one flow.
type backlog struct {
	flow   Flow
	frames [][]byte // encoded
	offset int      // payload bytes of frames[0] that were sent in parts
}

func newPacer(w *window) *pacer { return &pacer{window: w, flows: make(map[Flow]*backlog)} }

// room returns the number of bytes that any flow may send immediately.
func (p *pacer) room() int64 {
	if len(p.turns) > 0 {
		return 0
	}
	return p.free(p.window.size())
}

// free returns the unused part of a window of the given size. A quarter is always available to each lane, so that lanes
// cannot block each other, and a lane that must wait has a pong of its own to wait for.
func (p *pacer) free(size int64) int64 {
	return max(size-p.window.used.Load(), size/4-(p.sent-p.confirmed), 0)
}

func (p *pacer) count(n int64) {
	p.sent += n
	p.window.used.Add(n)
}

// release returns the bytes up to an offset to the window.
func (p *pacer) release(offset int64) {
	p.window.used.Add(p.confirmed - offset)
	p.confirmed = offset
}

// admit takes the new frame at buf[start:]. It either leaves it there or moves it to its flow's backlog, and returns
// the send buffer. Beyond bound waiting bytes it refuses the flows that have a backlog, and beyond twice that, all.
func (p *pacer) admit(buf []byte, start int, flow Flow, bound int) (_ []byte, err error) {
	n := int64(len(buf) - start)
	switch b := p.flows[flow]; {
	case n <= p.room():
		p.skipped = 0
	case flow == Urgent:
	case b == nil && p.skipped+n <= max(skipBytesMin, p.window.size()/4):
		p.skipped += n
	case b != nil && p.waiting > bound, p.waiting > 2*bound:
		return buf[:start], ErrFull
	default:
		if b == nil {
			b = &backlog{flow: flow}
			p.flows[flow], p.turns = b, append(p.turns, b)
		}
		frame := bufpool.Get(int(n))
		p.waiting += copy(frame, buf[start:])
		b.frames = append(b.frames, frame)
		return p.fill(buf[:start]), nil
	}
	p.count(n)
	return p.pingIfDue(buf, p.window.size()/4, n), nil
}

// confirm handles a pong, and appends the frames for which it makes room.
func (p *pacer) confirm(buf []byte, echo probe, arrived time.Duration) []byte {
	p.window.observe(echo, arrived, echo.offset-p.confirmed, &p.burst)
	p.release(echo.offset)
	return p.fill(buf)
}

// fill appends waiting frames until the window is full.
func (p *pacer) fill(buf []byte) []byte {
	size := p.window.size()
	turn := min(max(size/8, windowMin/4), turnBytesMax)
	for len(p.turns) > 0 {
		// Check before each turn: if the window has shrunk, no pong may be outstanding that would make room.
		buf = p.pingIfDue(buf, turn, p.window.used.Load())
		if p.free(size) == 0 {
			break
		}
		b, start := p.turns[0], len(buf)
		buf = p.takeTurn(buf, b, int(turn))
		n := int64(len(buf) - start)
		p.count(n)
		p.skipped = max(p.skipped-n, 0)
		p.turns = p.turns[1:]
		if len(b.frames) > 0 {
			p.turns = append(p.turns, b)
		} else {
			delete(p.flows, b.flow)
			buf = p.pingIfDue(buf, turn, p.window.used.Load())
		}
	}
	return buf
}

// takeTurn appends about limit bytes of a backlog. A frame that is larger than that is sent in parts.
func (p *pacer) takeTurn(buf []byte, b *backlog, limit int) []byte {
	for end := len(buf) + limit; len(buf) < end && len(b.frames) > 0; {
		frame := b.frames[0]
		if b.offset == 0 && len(frame) <= limit {
			buf = append(buf, frame...)
		} else {
			kind, payload := Kind(frame[frameHeader]), frame[frameHeader+1:]
			data := payload[b.offset:min(b.offset+end-len(buf), len(payload))]
			buf = appendPart(buf, b.flow, kind, len(payload), data)
			b.offset += len(data)
			if b.offset < len(payload) {
				break
			}
		}
		p.waiting -= len(frame)
		bufpool.Put(frame)
		b.frames[0] = nil
		b.frames, b.offset = b.frames[1:], 0
	}
	return buf
}

// pingIfDue appends a ping if at least every bytes were sent since the last one.
func (p *pacer) pingIfDue(buf []byte, every, load int64) []byte {
	if p.sent-p.pinged < every {
		return buf
	}
	return p.ping(buf, load)
}

func (p *pacer) ping(buf []byte, load int64) []byte {
	p.pinged = p.sent
	return appendFrame(buf, kindPing, probe{sent: p.window.now(), offset: p.sent, load: load}.appendTo)
}
