package broker

import (
	"slices"
	"sync"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
)

// Conn is the connection of a client as the broker needs it. None of its methods blocks, and none
// but Offer may call the client: the others are called under the lock of its output.
type Conn interface {
	// Offer gives bytes to the socket. n of them are dealt with; clear tells that none of these is
	// held back within the connection. It is never called twice at a time.
	Offer(p []byte) (n int, clear bool, err error)

	// Acknowledged returns how many bytes the peer has received, or 0 if that is unknown.
	Acknowledged() uint64

	// StartWriter starts a goroutine that calls Client.Drain, since the socket is full. It is not
	// called after Kill or Abort.
	StartWriter()

	// Abort breaks the connection off because of the client's slowness or a failed write.
	Abort(slow bool, err error)

	// Flushed tells that everything was written after Client.Finish; the socket may be closed. After
	// Finish, one of Flushed and Abort is called, unless it was Kill that ended the output.
	Flushed()
}

const (
	chunkSmall = 4 << 10
	chunkLarge = 64 << 10

	// flushAt is how much may gather at one client before it is offered to the socket in the midst
	// of a batch, so that a long batch to a quick client is not taken for slowness.
	flushAt = 256 << 10
)

// outbox is the bytes that wait for one client's socket.
type outbox struct {
	mu    sync.Mutex
	queue chunks
	bytes int // in the queue, in the lanes, and in the hands of the writer

	// busy is set while someone writes: a flush, or the writer goroutine after the socket was
	// full. It alone takes from the queue, and it goes on until the queue is empty.
	busy    bool
	held    *chunk // What a full socket left for the writer goroutine.
	blocked bool   // The socket is full, and the writer goroutine runs.
	counted int    // The part of Broker.waiting.
	batch   *Batch // The batch that will flush this client; a hint that spares duplicates.
	closing bool   // Nothing is added any more.
	dead    bool   // The socket is gone: what waits is dropped.

	limit int // More bytes than this mean that the client is too slow.
	msgs  int64
	sent  int64 // Payload bytes, for the statistics.

	shared int // the part of bytes that is in shared payloads
	small  int // the bytes of small messages that were queued since the socket became full
	excess int // see Client.exceeds

	speed  speed
	relay  relay
	charge unreadCharge
	pace   pacer
}

// chunk is a piece of output. Small and large ones are pooled; a single message that is larger
// than those has one of its own.
type chunk struct {
	b      []byte
	off    int         // What was written already.
	shared *sharedData // the owner of b, or nil
}

var (
	smallChunks = sync.Pool{New: func() any { return &chunk{b: make([]byte, 0, chunkSmall)} }}
	largeChunks = sync.Pool{New: func() any { return &chunk{b: make([]byte, 0, chunkLarge)} }}
)

// chunks is a queue of output, oldest first.
type chunks []*chunk

// room returns a chunk at the end of the queue that takes n more bytes.
func (q *chunks) room(n int) *chunk {
	last := len(*q) - 1
	if last >= 0 && cap((*q)[last].b)-len((*q)[last].b) >= n {
		return (*q)[last]
	}
	var k *chunk
	switch {
	case (last < 0 || (*q)[last].shared != nil) && n <= chunkSmall:
		k = smallChunks.Get().(*chunk)
	case n <= chunkLarge:
		k = largeChunks.Get().(*chunk)
	default:
		k = &chunk{b: bufpool.Get(n)[:0]}
	}
	*q = append(*q, k)
	return k
}

// pop takes the oldest chunk.
func (q *chunks) pop() *chunk {
	k := (*q)[0]
	*q = slices.Delete(*q, 0, 1)
	return k
}

// release frees a chunk that has left the outbox. o.mu is held.
func (o *outbox) release(k *chunk) {
	if k.shared != nil {
		o.shared -= len(k.b) - k.off
		k.shared.release()
		return
	}
	k.b, k.off = k.b[:0], 0
	switch cap(k.b) {
	case chunkSmall:
		smallChunks.Put(k)
	case chunkLarge:
		largeChunks.Put(k)
	default:
		bufpool.Put(k.b)
	}
}

// begin locks the outbox to add about n bytes and returns where, or nil if nothing can be added.
// The caller must call added if it got a chunk.
func (o *outbox) begin(n int) *chunk {
	o.mu.Lock()
	if o.closing {
		o.mu.Unlock()
		return nil
	}
	return o.queue.room(n)
}

// added unlocks the outbox after n bytes were added to the result of begin.
func (c *Client) added(n int, b *Batch) {
	c.out.pace.meter.queued += int64(n)
	c.grown(n, n, b)
}

// grown unlocks the outbox after n bytes were added to its queue or to a lane, and puts the client on the batch's list.
// allocated is the part of n that takes new memory.
func (c *Client) grown(n, allocated int, b *Batch) {
	o := &c.out
	o.bytes += n
	if b != nil {
		b.bytes += n
		if o.batch != b {
			o.batch = b
			b.clients = append(b.clients, c)
		}
	}
	if o.bytes-min(o.pace.held, o.limit) > o.limit || c.exceeds(allocated) { // The lanes have a limit of their own; see Client.full.
		c.drop()
		c.conn.Abort(true, nil)
		o.mu.Unlock()
		return
	}
	c.countUnread(0)
	due := o.bytes-o.pace.held > flushAt && !o.busy
	o.mu.Unlock()
	if due {
		c.flush(nil)
	}
}

// drop discards the pending output. c.out.mu is held.
func (c *Client) drop() {
	o := &c.out
	o.closing, o.dead = true, true
	for _, k := range o.queue {
		o.release(k)
	}
	clear(o.queue)
	o.queue = nil
	for len(o.pace.lanes) > 0 {
		o.dropLane(o.pace.lanes[0])
	}
	c.deferred.interrupt()
	c.countUnread(0)
}

// flush offers the queue to the socket, and returns how many of its bytes are left.
func (c *Client) flush(b *Batch) (left int) {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	if b != nil && o.batch == b {
		o.batch = nil
	}
	if o.busy {
		return o.bytes - o.pace.held
	}
	for len(o.queue) > 0 {
		o.busy = true
		k := o.queue.pop()
		o.mu.Unlock()
		n, clear, err := c.conn.Offer(k.b[k.off:])
		o.mu.Lock()
		o.bytes -= n
		k.off += n
		if k.shared != nil {
			o.shared -= n
		}
		c.countUnread(n)
		if err != nil {
			o.busy = false
			o.release(k)
			c.fail(err)
			return 0
		}
		if o.dead {
			o.release(k)
			break
		}
		if k.off < len(k.b) || !clear {
			o.held, o.blocked = k, true // Still busy: the writer takes over.
			c.countWaiting()
			c.beginSample()
			c.conn.StartWriter()
			return o.bytes - o.pace.held
		}
		o.release(k)
	}
	o.busy = false
	if o.closing && !o.dead {
		c.conn.Flushed()
	}
	return 0
}

// fail drops the output of a broken socket. o.mu is held; Abort does not block.
func (c *Client) fail(err error) {
	if !c.out.dead {
		c.drop()
		c.conn.Abort(false, err)
	}
}

// Drain writes what a full socket left over, until nothing is left. The goroutine that StartWriter
// made calls it; write may block, and is called with nothing to write if only the connection
// itself held something back.
func (c *Client) Drain(write func(p []byte) error) {
	o := &c.out
	o.mu.Lock()
	defer o.mu.Unlock()
	k := o.held
	o.held = nil
	for k != nil && !o.dead {
		rest := k.b[k.off:]
		o.mu.Unlock()
		last, err := c.writeWithProgress(rest, write)
		o.mu.Lock()
		o.bytes -= len(rest)
		o.release(k)
		c.countUnread(last)
		c.sample(true)
		k = nil
		if err != nil {
			c.fail(err)
			break
		}
		if len(o.queue) > 0 {
			k = o.queue.pop()
		}
	}
	if k != nil {
		o.release(k)
	}
	o.busy, o.blocked, o.small = false, false, 0
	c.countWaiting()
	if o.closing && !o.dead {
		c.conn.Flushed()
	}
}

// Send adds protocol bytes that are no message: PONG, +OK, INFO and the like.
func (c *Client) Send(b *Batch, line string) {
	k := c.out.begin(len(line))
	if k == nil {
		return
	}
	k.b = append(k.b, line...)
	c.added(len(line), b)
}

// Finish lets the waiting output be written, and then calls Conn.Flushed. Nothing can be added any more.
func (c *Client) Finish() { c.finish(false) }

// FinishMoving is Finish for a client that can continue on another server. It discards the deliveries that the client will
// resume there. The client would take them for a sign of life, and stay while none of its requests is answered.
func (c *Client) FinishMoving() { c.finish(true) }

func (c *Client) finish(moving bool) {
	c.out.mu.Lock()
	if c.out.closing {
		c.out.mu.Unlock()
		return
	}
	c.out.closing = true
	if moving {
		c.out.discardResumable()
	}
	c.out.emptyLanes()
	c.countUnread(0)
	c.out.mu.Unlock()
	c.flush(nil)
}

// Leave is FinishMoving for a client that is expected to come back: messages for it are given to late
// from then on, until Close, with whether they go to another server too. late runs on the publisher's goroutine and
// must neither block nor call the broker.
func (c *Client) Leave(late func(m *Msg, far bool)) {
	c.late.Store(&late)
	c.depart() // The client reconnects long before Close.
	c.FinishMoving()
}

// Kill drops what waits: the socket is closed or about to be.
func (c *Client) Kill() {
	c.out.mu.Lock()
	c.drop()
	c.out.mu.Unlock()
}

// Flush writes what waits, without blocking.
func (c *Client) Flush() { c.flush(nil) }
