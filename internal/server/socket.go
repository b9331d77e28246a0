package server

import (
	"cmp"
	"crypto/tls"
	"errors"
	"net"
	"os"
	"sync"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
	"github.com/cleatkv/cleat/internal/sys/rawio"
)

const (
	readSmall = 16 << 10 // What a connection reads at once, usually.
	readLarge = 64 << 10 // And when it has just filled a small buffer.
)

var (
	smallReads = sync.Pool{New: func() any { b := make([]byte, readSmall); return &b }}
	largeReads = sync.Pool{New: func() any { b := make([]byte, readLarge); return &b }}
)

// input is the bytes read and not parsed yet. An idle connection holds no buffer: it goes back to
// the pool before the wait and another is taken when there is something to read.
type input struct {
	pooled *[]byte // The buffer in use if it came from smallReads or largeReads.
	buf    []byte
	n      int // Bytes of buf that are filled.
	large  bool
}

// space returns where to read to: at least one byte. Where want bytes in all are needed, the buffer
// grows to that, but only as it fills: the mere announcement of a large payload costs nothing.
func (in *input) space(want int) []byte {
	if in.buf == nil {
		pool := &smallReads
		if in.large {
			pool = &largeReads
		}
		in.pooled = pool.Get().(*[]byte)
		in.buf = *in.pooled
	}
	if want > len(in.buf) && in.n > len(in.buf)/2 || in.n == len(in.buf) {
		in.replace(min(max(want, in.n+1), 4*len(in.buf)))
	}
	return in.buf[in.n:]
}

// replace moves on to a bigger buffer, for an operation that does not fit.
func (in *input) replace(size int) {
	bigger := bufpool.Get(size)
	copy(bigger, in.buf[:in.n])
	n := in.n
	in.release()
	in.buf, in.n = bigger, n
}

// release gives the buffer back.
func (in *input) release() {
	if in.pooled != nil {
		if len(*in.pooled) == readLarge {
			largeReads.Put(in.pooled)
		} else {
			smallReads.Put(in.pooled)
		}
	} else {
		bufpool.Put(in.buf)
	}
	in.buf, in.pooled, in.n = nil, nil, 0
}

// consumed drops the first n bytes, keeping the rest for the next parse.
func (in *input) consumed(n int) {
	in.large = in.n == len(in.buf)
	if n == in.n {
		in.n = 0
		if in.pooled == nil || in.large && len(in.buf) == readSmall {
			in.release() // Made for one large operation, or too small for what comes.
		}
		return
	}
	if n > 0 {
		in.n = copy(in.buf, in.buf[n:in.n])
	}
}

// socket is the stream below a connection: the plain socket, and TLS above it if there is any.
type socket struct {
	nc  net.Conn
	raw syscall.RawConn // nil where sockets cannot be used directly.

	framed *Framed // nil unless nc is a WebSocket that can be written without blocking

	// TLS encrypts into sealed, from which it is written like plain output. So encrypted output
	// does not block either. It is set once, by the reader goroutine.
	tls    atomic.Pointer[tls.Conn]
	sealed sealed
	source source

	// The results of the raw calls; their closures are made once, not per call. Reading belongs to
	// the reader goroutine, writing to the goroutine that the outbox of the client lets write.
	read struct {
		in   *input
		want int
		err  error
		fn   func(fd uintptr) bool
	}
	write struct {
		p   []byte
		n   int
		err error
		fn  func(fd uintptr) bool
	}
}

func newSocket(nc net.Conn) *socket {
	s := &socket{nc: nc, framed: FramedOf(nc)}
	if sc, ok := nc.(syscall.Conn); ok && rawio.Supported {
		if raw, err := sc.SyscallConn(); err == nil {
			s.raw = raw
		}
	}
	s.sealed.Conn, s.source.Conn = nc, nc
	s.read.fn = s.tryRead
	s.write.fn = s.tryWrite
	return s
}

// listen reads until turn, which is called for whatever has come, says that it wants nothing more. Else turn tells how many bytes the next operation
// needs, and whether the client waits for something: what is written then shows if the client has gone meanwhile.
func (s *socket) listen(in *input, want int, turn func() (want int, owed, ok bool)) error {
	if s.raw == nil {
		for ok := true; ok; {
			if err := s.fill(in, want); err != nil {
				return err
			}
			want, _, ok = turn()
		}
		return nil
	}
	r, secure := &s.source, s.tls.Load()
	if err := s.raw.Control(r.Prepare); err != nil {
		return err
	}
	// All turns are within one raw read. Each read of its own would first forget that something has come, and so have to try.
	var failed error
	err := s.raw.Read(func(fd uintptr) (done bool) {
		r.fd, r.polling, r.more = fd, true, true
		defer func() { r.polling = false }()
		for r.more || secure != nil { // TLS may have buffered further records.
			n, err := r.readThrough(secure, in.space(want))
			if n == 0 && err == errDrained {
				break
			}
			if n == 0 {
				failed = err
				return true
			}
			in.n += n
			var owed, ok bool
			if want, owed, ok = turn(); !ok {
				return true
			}
			r.more = r.more || !owed
		}
		if in.n == 0 {
			in.release()
		}
		return false
	})
	return cmp.Or(err, failed)
}

// source is the reading side of a socket, below TLS if there is any. Only the reader goroutine uses it.
type source struct {
	net.Conn
	rawio.Receiver

	polling bool // listen waits for the socket, so Read must not
	fd      uintptr
	more    bool // the socket may have data
}

// errDrained says that the socket is empty. It is a temporary net.Error, so TLS keeps a partial record for the next read.
var errDrained = os.ErrDeadlineExceeded

func (s *source) Read(p []byte) (n int, err error) {
	if !s.polling {
		return s.Conn.Read(p)
	}
	if s.more {
		n, s.more, err = s.Receive(s.fd, p)
	}
	if n == 0 && err == nil {
		err = errDrained
	}
	return n, err
}

// readThrough reads plaintext. secure is nil without TLS.
func (s *source) readThrough(secure *tls.Conn, p []byte) (int, error) {
	if secure != nil {
		return secure.Read(p)
	}
	return s.Read(p)
}

// fill reads something into the input, which shall have room for want bytes in all.
func (s *socket) fill(in *input, want int) error {
	secure := s.tls.Load()
	if secure != nil || s.raw == nil {
		from := s.nc
		if secure != nil {
			from = secure
		}
		n, err := from.Read(in.space(want))
		in.n += n
		if n > 0 {
			return nil
		}
		return err
	}
	s.read.in, s.read.want, s.read.err = in, want, nil
	if err := s.raw.Read(s.read.fn); err != nil {
		return err
	}
	return s.read.err
}

func (s *socket) tryRead(fd uintptr) (done bool) {
	in := s.read.in
	n, err := rawio.Read(fd, in.space(s.read.want))
	in.n += n
	s.read.err = err
	if n == 0 && err == nil {
		if in.n == 0 {
			in.release()
		}
		return false
	}
	return true
}

// offer writes what the socket takes at once, see broker.Conn.
func (s *socket) offer(p []byte) (n int, clear bool, err error) {
	if s.framed != nil {
		return s.framed.offer(p)
	}
	if s.raw == nil {
		return 0, false, nil
	}
	secure := s.tls.Load()
	if secure == nil {
		n, err = s.writeRaw(p)
		return n, n == len(p), err
	}
	for clear = true; clear && n < len(p); {
		sealed, err := secure.Write(p[n:min(n+encodePiece, len(p))])
		n += sealed
		if err == nil {
			clear, err = s.offerSealed()
		}
		if err != nil {
			return n, false, err
		}
	}
	return n, clear, nil
}

// encodePiece is the most that is encrypted or framed at a time, because the copy waits with the connection, where the
// server's bound on output does not count it.
const encodePiece = 64 << 10

// offerSealed offers what TLS has encrypted.
func (s *socket) offerSealed() (clear bool, err error) {
	b := s.sealed.take()
	n, err := s.writeRaw(b)
	if err != nil {
		return false, err
	}
	return s.sealed.putBack(b, n), nil
}

func (s *socket) writeRaw(p []byte) (int, error) {
	if len(p) == 0 {
		return 0, nil
	}
	s.write.p, s.write.n, s.write.err = p, 0, nil
	err := s.raw.Write(s.write.fn)
	s.write.p = nil
	if err != nil {
		return 0, err
	}
	return s.write.n, s.write.err
}

func (s *socket) tryWrite(fd uintptr) (done bool) {
	s.write.n, s.write.err = rawio.Write(fd, s.write.p)
	return true
}

// writeAll writes everything. It fails if the socket takes nothing for the duration of the deadline.
func (s *socket) writeAll(p []byte, deadline time.Duration) error {
	if s.framed != nil {
		return s.framed.writeAll(p, deadline)
	}
	secure := s.tls.Load()
	if secure == nil {
		return s.writePlain(p, deadline)
	}
	for {
		sealed := s.sealed.take()
		err := s.writePlain(sealed, deadline)
		s.sealed.putBack(sealed, len(sealed))
		if err != nil || len(p) == 0 {
			return err
		}
		n, err := secure.Write(p[:min(len(p), encodePiece)])
		if err != nil {
			return err
		}
		p = p[n:]
	}
}

func (s *socket) writePlain(p []byte, deadline time.Duration) error {
	for len(p) > 0 {
		n, err := s.writeWithin(p[:min(len(p), writePiece)], deadline)
		if err != nil {
			return err
		}
		p = p[n:]
	}
	return nil
}

// writePiece is the most that must be written within one deadline, because a WebSocket does not survive a timeout.
const writePiece = 128 << 10

// writeWithin writes p, or as much of it as the socket takes within the deadline. It fails if that is nothing.
func (s *socket) writeWithin(p []byte, deadline time.Duration) (int, error) {
	if err := s.nc.SetWriteDeadline(time.Now().Add(deadline)); err != nil {
		return 0, err
	}
	n, err := s.nc.Write(p)
	if reset := s.nc.SetWriteDeadline(time.Time{}); reset != nil { // A passed deadline would fail every later offer.
		return n, cmp.Or(err, reset)
	}
	if s.raw != nil && errors.Is(err, os.ErrDeadlineExceeded) {
		// The kernel wakes a writer only when a third of its buffer is free, which can take a slow link longer.
		if more, _ := s.writeRaw(p[n:]); n+more > 0 {
			return n + more, nil
		}
	}
	return n, err
}

// hangUp ends reading and writing at once. The reader goroutine closes the socket: it may be within a read, for whose end Close would wait.
func (s *socket) hangUp() {
	both, ok := s.nc.(interface {
		CloseRead() error
		CloseWrite() error
	})
	if !ok {
		s.nc.Close()
		return
	}
	_, _ = both.CloseRead(), both.CloseWrite()
}

// halfCloses reports whether the peer notices finish.
func (s *socket) halfCloses() bool {
	_, ok := s.nc.(interface{ CloseWrite() error })
	return ok || s.tls.Load() != nil
}

// finish tells the peer that nothing follows, if it still can. Nothing else writes any more.
func (s *socket) finish() {
	if secure := s.tls.Load(); secure != nil {
		_ = secure.CloseWrite()
		_, _ = s.offerSealed()
	}
	if half, ok := s.nc.(interface{ CloseWrite() error }); ok {
		_ = half.CloseWrite()
	}
}

// sealed is the connection that TLS believes to write to. During the handshake it is the socket;
// afterwards it keeps what is written for the connection's own writing.
type sealed struct {
	net.Conn
	mu      sync.Mutex
	keeping bool
	buf     []byte // Encrypted and not taken yet.
	spare   []byte // A buffer to use next.
}

// sealedKept is the largest buffer that an idle TLS connection holds on to. Larger output borrows a buffer.
const sealedKept = 1 << 10

func (s *sealed) Write(p []byte) (int, error) {
	s.mu.Lock()
	if !s.keeping {
		s.mu.Unlock()
		return s.Conn.Write(p)
	}
	if n := len(s.buf) + len(p); n > max(cap(s.buf), sealedKept) {
		outgrown := s.buf
		size := bufpool.MinBytes
		if n > size {
			size = max(n, encodePiece) / 4 * 5 // A whole piece fits, with the overhead of its records.
		}
		s.buf = append(bufpool.Get(size)[:0], outgrown...)
		bufpool.Put(outgrown)
	}
	s.buf = append(s.buf, p...)
	s.mu.Unlock()
	return len(p), nil
}

// NetConn returns the underlying connection.
func (s *sealed) NetConn() net.Conn { return s.Conn }

func (s *sealed) keep() {
	s.mu.Lock()
	s.keeping = true
	s.mu.Unlock()
}

// take hands over what there is; putBack must follow.
func (s *sealed) take() []byte {
	s.mu.Lock()
	defer s.mu.Unlock()
	b := s.buf
	s.buf, s.spare = s.spare[:0], nil
	return b
}

// putBack returns what take gave, of which n bytes were written, and reports whether nothing waits.
func (s *sealed) putBack(b []byte, n int) (empty bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if n == len(b) {
		if cap(b) <= sealedKept {
			s.spare = b[:0]
		} else {
			bufpool.Put(b)
		}
		return len(s.buf) == 0
	}
	s.buf = append(b[n:], s.buf...) // What came meanwhile follows.
	return false
}
