package peer

import (
	"math"
	"net"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// outbox is what waits to be sent on one lane. While no connection is up nothing is taken.
//
// One at a time writes: the goroutine that drives the connection, which may wait for the socket, or
// the flushing goroutine, which writes what the socket takes at once and leaves the rest to the goroutine.
type outbox struct {
	bound int           // bytes that may wait
	wake  chan struct{} // for the connection's goroutine

	mu      sync.Mutex
	open    bool
	buf     []byte    // frames
	spare   []byte    // a buffer to use next
	rest    []byte    // taken, and not written yet; empty but not nil if the connection holds it, see tryWriter
	writing bool      // somebody writes
	epoch   uint64    // raised with each connection: a writer of an older one has no say
	plain   tryWriter // the connection, if it can be written without blocking
	pacer   *pacer    // nil without a connection

	frames, bytes int64 // see Traffic

	delay  writeDelay
	expire func() // the method value endGathering, stored to avoid allocations
}

func newOutbox(bound int) *outbox {
	o := &outbox{bound: bound, wake: make(chan struct{}, 1)}
	o.expire = o.endGathering
	return o
}

// begin makes the outbox take frames for a connection, unless another one has it. Without a window, it sends all
// frames in order.
func (o *outbox) begin(conn net.Conn, w *window) bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.open {
		return false
	}
	o.open = true
	o.plain, _ = conn.(tryWriter)
	if w != nil {
		w.reset()
		o.pacer = newPacer(w)
		o.buf = o.pacer.ping(o.buf, 0) // Measure the link before there is a queue.
		o.signal()
	}
	return true
}

// end drops what waits: it belonged to a connection that is gone. Order within a connection is a
// promise; across connections there is none.
func (o *outbox) end() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.epoch++
	if o.pacer != nil {
		o.pacer.release(o.pacer.sent)
	}
	o.open, o.writing, o.plain, o.pacer = false, false, nil, nil
	o.buf, o.spare, o.rest = nil, nil, nil
	o.delay.stop()
	o.delay.unanswered = 0
}

// append queues one frame, if there is room.
func (o *outbox) append(flow Flow, kind Kind, build func([]byte) []byte) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	return o.appendLocked(flow, kind, build)
}

// send queues one frame and has the connection's goroutine write it, unless it is a command that may wait for more.
func (o *outbox) send(flow Flow, kind Kind, build func([]byte) []byte) error {
	o.mu.Lock()
	err := o.appendLocked(flow, kind, build)
	held := err == nil && (kind == KindFenced || kind == KindCommand) && o.delay.hold(len(o.buf), o.expire)
	o.mu.Unlock()
	if !held {
		o.signal()
	}
	return err
}

// answered records that the peer has sent a burst of outcomes.
func (o *outbox) answered(outcomes int) {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.delay.answered(outcomes)
}

func (o *outbox) endGathering() {
	o.mu.Lock()
	o.delay.expired()
	o.mu.Unlock()
	o.flush()
}

func (o *outbox) appendLocked(flow Flow, kind Kind, build func([]byte) []byte) error {
	if !o.open {
		return ErrUnreachable
	}
	if len(o.buf) > o.bound {
		return ErrFull
	}
	before := len(o.buf)
	o.buf = appendFrame(o.buf, kind, build)
	size := len(o.buf) - before - frameHeader
	if o.pacer != nil {
		var err error
		if o.buf, err = o.pacer.admit(o.buf, before, flow, o.bound); err != nil {
			return err
		}
	}
	o.frames, o.bytes = o.frames+1, o.bytes+int64(size)
	return nil
}

// room implements Transport.Room.
func (o *outbox) room() int {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.pacer == nil {
		return math.MaxInt
	}
	return int(o.pacer.room())
}

// crowded implements Transport.Crowded.
func (o *outbox) crowded() bool {
	o.mu.Lock()
	defer o.mu.Unlock()
	waiting := len(o.buf)
	if o.pacer != nil {
		waiting += o.pacer.waiting
	}
	return waiting > o.bound/4
}

// ping queues a periodic ping. Only the connection's goroutine calls it.
func (o *outbox) ping() {
	o.mu.Lock()
	defer o.mu.Unlock()
	o.buf = o.pacer.ping(o.buf, 0)
}

// confirm handles a pong of the current connection, and sends the frames that waited for it.
func (o *outbox) confirm(echo probe, arrived time.Duration) {
	o.mu.Lock()
	before := len(o.buf)
	o.buf = o.pacer.confirm(o.buf, echo, arrived)
	released := len(o.buf) > before
	o.mu.Unlock()
	if released {
		o.flush()
	}
}

// signal wakes the connection's goroutine.
func (o *outbox) signal() { loop.Wake(o.wake) }

// flush writes what waits, in this goroutine, as far as the socket takes it at once.
func (o *outbox) flush() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if !o.open || o.writing || o.rest != nil || len(o.buf) == 0 {
		return // Who writes now, or is about to, writes this too.
	}
	epoch, plain := o.epoch, o.plain
	for round := 0; len(o.buf) > 0; round++ {
		if plain == nil || round == flushRounds {
			o.signal()
			return
		}
		o.writing = true
		out := o.swap()
		o.mu.Unlock()
		n, err := plain.TryWrite(out)
		o.mu.Lock()
		if o.epoch != epoch {
			return
		}
		o.writing = false
		if n < len(out) || err != nil {
			o.rest = out[n:]
			o.signal() // An error shows again.
			return
		}
		o.keep(out)
	}
}

// offer is flush for the connection's goroutine: a write that need not wait needs no deadline either.
func (o *outbox) offer() {
	o.mu.Lock()
	plain := o.plain != nil
	o.mu.Unlock()
	if plain {
		o.flush()
	}
}

// flushRounds is how often a flush goes on with what others queued meanwhile.
const flushRounds = 3

// write writes everything that waits, unless somebody else does, and waits for the socket. Only the
// connection's goroutine calls it.
func (o *outbox) write(conn net.Conn) error {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.writing {
		return nil
	}
	o.writing = true
	defer func() { o.writing = false }()
	for o.rest != nil || len(o.buf) > 0 {
		out := o.rest
		o.rest = nil
		if out == nil {
			out = o.swap()
		}
		o.mu.Unlock()
		err := writeAll(conn, out)
		o.mu.Lock()
		if err != nil {
			return err
		}
		o.keep(out)
	}
	return nil
}

// swap takes what waits.
func (o *outbox) swap() []byte {
	out := o.buf
	o.buf, o.spare = o.spare[:0], nil
	return out
}

// keep holds on to a written buffer for the next frames, unless it was an exception.
func (o *outbox) keep(out []byte) {
	if cap(out) <= spareMax {
		o.spare = out
	}
}

const spareMax = 4 << 20

// writeStepBytes is the least progress that a connection must make in writeTimeout.
const writeStepBytes = 1 << 20

// writeAll calls Write at least once; see tryWriter.
func writeAll(conn net.Conn, p []byte) error {
	defer conn.SetWriteDeadline(time.Time{}) // An expired deadline would fail every later TryWrite.
	for {
		conn.SetWriteDeadline(time.Now().Add(writeTimeout))
		n, err := conn.Write(p[:min(len(p), writeStepBytes)])
		if p = p[n:]; err != nil || len(p) == 0 {
			return err
		}
	}
}
