package transfer

import (
	"crypto/sha256"
	"errors"
	"hash"
	"io"
	"sync"

	"github.com/cleatkv/cleat/internal/sys/loop"
)

// bufferBytes holds the unacknowledged window, and as much again so that the producer can work ahead.
const bufferBytes = 2 * windowBytes

var errGivenUp = errors.New("the transfer was canceled")

// buffer is a ring that holds the newest bytes of an outgoing state. A producer goroutine writes it, and blocks rather
// than overwrite a byte that the receiver has not acknowledged.
type buffer struct {
	grown    chan struct{} // signaled when size or done changes
	producer sync.WaitGroup
	sum      hash.Hash // the producer's, until done

	mu       sync.Mutex
	space    sync.Cond // signaled when released or err changes
	ring     []byte    // has the byte at offset n at n%bufferBytes; grows on demand
	size     int64     // written so far
	released int64     // the bytes below this offset may be overwritten
	done     bool      // the producer has returned
	err      error
	trailer  []byte
}

// startBuffer runs write in the background. The caller must call stop.
func startBuffer(write func(io.Writer) (trailer []byte, err error), grown chan struct{}) *buffer {
	b := &buffer{grown: grown, sum: sha256.New()}
	b.space.L = &b.mu
	b.producer.Go(func() {
		trailer, err := write(b)
		b.mu.Lock()
		b.done, b.trailer = true, trailer
		if b.err == nil {
			b.err = err
		}
		b.mu.Unlock()
		loop.Wake(b.grown)
	})
	return b
}

// Write implements io.Writer for the producer.
func (b *buffer) Write(p []byte) (int, error) {
	b.sum.Write(p)
	b.mu.Lock()
	defer b.mu.Unlock()
	for written := 0; written < len(p); {
		for b.err == nil && b.size == b.released+bufferBytes {
			b.space.Wait()
		}
		if b.err != nil {
			return written, b.err
		}
		part := p[written:]
		part = part[:min(int64(len(part)), b.released+bufferBytes-b.size, bufferBytes-b.size%bufferBytes)]
		if b.size < bufferBytes {
			b.ring = append(b.ring, part...)
		} else {
			copy(b.ring[b.size%bufferBytes:], part)
		}
		written += len(part)
		b.size += int64(len(part))
		loop.Wake(b.grown)
	}
	return len(p), nil
}

// state returns how much has been written, whether that is all, and the producer's error.
func (b *buffer) state() (size int64, done bool, err error) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.size, b.done, b.err
}

// resumeAt makes offset the first byte that must be kept. It returns false if that byte is already overwritten, or was
// never written.
func (b *buffer) resumeAt(offset int64) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	if offset < max(0, b.size-bufferBytes) || offset > b.size {
		return false
	}
	b.released = offset
	b.space.Signal()
	return true
}

// appendTo appends the bytes [from, to), which have been written and not released.
func (b *buffer) appendTo(frame []byte, from, to int64) []byte {
	b.mu.Lock()
	defer b.mu.Unlock()
	for from < to {
		at := from % bufferBytes
		n := min(to-from, bufferBytes-at)
		frame = append(frame, b.ring[at:at+n]...)
		from += n
	}
	return frame
}

// stop makes the producer's next write fail, and waits for it to return.
func (b *buffer) stop() {
	b.mu.Lock()
	if b.err == nil {
		b.err = errGivenUp
	}
	b.space.Signal()
	b.mu.Unlock()
	b.producer.Wait()
}
