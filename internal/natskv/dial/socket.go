package dial

import (
	"context"
	"errors"
	"net"
	"os"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
)

// writeBytesMax bounds one write to the kernel, so that the progress of a long message shows.
const writeBytesMax = 64 << 10

// socket is the net.Conn that nats.go uses. It records its progress for the watchdog.
type socket struct {
	net.Conn          // may be replaced until opening is nil
	opening  *opening // nil once the server has answered
	unread   []byte   // the rest of that answer

	dialer   atomic.Pointer[dialer]
	attach   atomic.Pointer[func()] // for the next Write to call; see Attach
	watchdog atomic.Pointer[watchdog]
	hung     atomic.Bool // the watchdog has closed the socket

	readAt       atomic.Int64 // when bytes last arrived, on the watchdog's clock
	submitted    atomic.Int64 // bytes passed to Write
	written      atomic.Int64 // those that the kernel has accepted
	writeTimeout atomic.Int64 // the time that the last write deadline allowed; 0 if there is none
}

func (s *socket) Read(p []byte) (n int, err error) {
	if s.opening != nil {
		if err := s.awaitAnswer(context.Background()); err != nil {
			return 0, err
		}
	}
	if len(s.unread) > 0 {
		n = copy(p, s.unread)
		s.unread = s.unread[n:]
	} else {
		n, err = s.Conn.Read(p)
	}
	if n > 0 {
		s.dialer.Load().received.Add(uint64(n))
		if w := s.watchdog.Load(); w != nil {
			s.readAt.Store(int64(w.now()))
		}
	}
	return n, s.explain(err)
}

// Write applies the deadline of a watched socket to each step of progress, instead of the whole of p.
func (s *socket) Write(p []byte) (n int, err error) {
	attach := s.attach.Swap(nil)
	if attach != nil {
		(*attach)()
	}
	if s.opening != nil {
		s.opening.sent = append(s.opening.sent, p...)
	}
	s.submitted.Add(int64(len(p)))
	for delivered := int64(-1); ; {
		var step int
		step, err = s.Conn.Write(p[n:min(len(p), n+writeBytesMax)])
		n += step
		s.written.Add(int64(step))
		timeout := time.Duration(s.writeTimeout.Load())
		extend := timeout > 0 && s.watchdog.Load() != nil
		if extend && errors.Is(err, os.ErrDeadlineExceeded) { // The kernel wakes a writer only after much has drained.
			before := delivered
			delivered = s.delivered()
			if delivered != before {
				err = nil
			}
		}
		if err != nil || n == len(p) {
			s.submitted.Add(int64(n - len(p)))
			return n, s.explain(err)
		}
		if extend {
			_ = s.Conn.SetWriteDeadline(time.Now().Add(timeout))
		}
	}
}

// delivered estimates how many bytes the peer has acknowledged. Where the kernel does not tell, its buffer counts too.
func (s *socket) delivered() int64 { return s.written.Load() - Unacknowledged(s.Conn) }

// explain gives a hung server the error that nats.go has for it.
func (s *socket) explain(err error) error {
	if err != nil && s.hung.Load() {
		return nats.ErrStaleConnection
	}
	return err
}

// SetDeadline also starts the watchdog, because nats.go clears the deadline when the login has ended.
func (s *socket) SetDeadline(t time.Time) error {
	if s.opening != nil {
		s.opening.deadline = t
	} else if t.IsZero() {
		s.watch()
	}
	return s.Conn.SetDeadline(t)
}

func (s *socket) SetReadDeadline(t time.Time) error {
	if s.opening != nil {
		s.opening.deadline = t
	}
	return s.Conn.SetReadDeadline(t)
}

func (s *socket) SetWriteDeadline(t time.Time) error {
	var timeout time.Duration
	if !t.IsZero() {
		timeout = time.Until(t)
	}
	s.writeTimeout.Store(int64(timeout))
	return s.Conn.SetWriteDeadline(t)
}

func (s *socket) Close() error {
	if w := s.watchdog.Load(); w != nil {
		w.stop()
	}
	return s.Conn.Close()
}
