package rawio

import (
	"errors"
	"net"
	"sync"
	"time"
)

// backlogMax bounds a backlog. A writer that calls Wait between its writes stays far below it, so only the replies of a
// layer above, such as WebSocket pongs for a peer that does not read, can reach it.
const backlogMax = 512 << 10

var errBacklog = errors.New("the peer does not read its connection")

// Backlog is a socket whose Write never blocks, for layers that cannot resume a partial write. A goroutine writes the bytes
// that the socket does not take immediately. It ends when they are written, or the socket fails or is closed.
type Backlog struct {
	*Conn

	mu      sync.Mutex
	pending []byte        // not yet taken by the goroutine
	drained chan struct{} // nil unless the goroutine runs
	err     error
}

// NewBacklog returns nil where Wrap does.
func NewBacklog(nc net.Conn) *Backlog {
	c := Wrap(nc)
	if c == nil {
		return nil
	}
	return &Backlog{Conn: c}
}

// Write takes all of p, unless the socket has failed.
func (b *Backlog) Write(p []byte) (int, error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n := 0
	switch {
	case b.err != nil:
	case b.drained == nil:
		n, b.err = b.TryWrite(p)
	case len(b.pending) > backlogMax:
		b.err = errBacklog
	}
	if b.err != nil || n == len(p) {
		return n, b.err
	}
	b.pending = append(b.pending, p[n:]...)
	if b.drained == nil {
		b.drained = make(chan struct{})
		go b.drain()
	}
	return len(p), nil
}

func (b *Backlog) drain() {
	b.mu.Lock()
	defer b.mu.Unlock()
	for len(b.pending) > 0 && b.err == nil {
		p := b.pending
		b.pending = nil
		b.mu.Unlock()
		_, err := b.Conn.Write(p)
		b.mu.Lock()
		if err != nil {
			b.err = err
		}
	}
	b.SetWriteDeadline(time.Time{}) // The deadline of Wait would fail later writes.
	close(b.drained)
	b.pending, b.drained = nil, nil
}

// Empty reports whether the socket has taken everything.
func (b *Backlog) Empty() bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.drained == nil && b.err == nil
}

// Wait blocks until the socket has taken everything. If that takes longer than the timeout, it fails, and so do later writes.
func (b *Backlog) Wait(timeout time.Duration) error {
	b.mu.Lock()
	defer b.mu.Unlock()
	if drained := b.drained; drained != nil {
		b.SetWriteDeadline(time.Now().Add(timeout))
		b.mu.Unlock()
		<-drained
		b.mu.Lock()
	}
	return b.err
}
