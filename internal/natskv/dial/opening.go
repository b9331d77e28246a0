package dial

import (
	"cmp"
	"context"
	"net"
	"time"
)

// opening is the state of a socket whose server has not answered yet. Only the goroutine that connects uses it.
type opening struct {
	addresses []string      // of one host, beginning with the connected one
	patience  time.Duration // with each address, unless there is a deadline
	hurried   bool          // patience also overrides a deadline
	deadline  time.Time     // for reads, as nats.go has set it
	sent      []byte        // a TLS ClientHello or a WebSocket upgrade, which suits any address of the host
}

// answer is a connection with the first bytes of its server.
type answer struct {
	net.Conn
	first []byte
	late  time.Duration // how long after the first address it was connected
}

// awaitAnswer waits for the server's first bytes. If they are late, it also tries the host's other addresses, and
// continues with the first that answers.
func (s *socket) awaitAnswer(ctx context.Context) error {
	o, d, connected, began := s.opening, s.dialer.Load(), s.Conn, time.Now()
	s.opening = nil
	if !o.deadline.IsZero() && !o.hurried {
		o.patience = o.deadline.Sub(began)
	}
	winner, a, failures := race(ctx, field{fresh: len(o.addresses)}, func(ctx context.Context, i int) (answer, error) {
		if i == 0 {
			return listen(ctx, answer{Conn: connected}, nil, o.patience)
		}
		conn, err := d.connect(ctx, o.addresses[i])
		if err != nil {
			return answer{}, err
		}
		return listen(ctx, answer{Conn: conn, late: time.Since(began)}, o.sent, o.patience)
	})
	if winner < 0 {
		connected.Close()
		return cmp.Or(ctx.Err(), failures[0])
	}
	s.Conn, s.unread = a.Conn, a.first
	d.last.Store(&o.addresses[winner])
	if o.deadline.IsZero() {
		_ = s.Conn.SetDeadline(time.Time{}) // As in nats.go, a connection need not support deadlines.
	} else {
		_ = s.Conn.SetDeadline(o.deadline.Add(a.late))
	}
	return nil
}

// listen sends hello, if there is one, and reads the first bytes. It closes the connection if it fails.
func listen(ctx context.Context, a answer, hello []byte, patience time.Duration) (_ answer, err error) {
	keep := context.AfterFunc(ctx, func() { a.Conn.Close() })
	_ = a.SetDeadline(time.Now().Add(patience))
	if len(hello) > 0 {
		_, err = a.Write(hello)
	}
	first, n := make([]byte, 4096), 0
	for n == 0 && err == nil {
		n, err = a.Read(first)
	}
	if !keep() {
		return answer{}, ctx.Err()
	}
	if n == 0 {
		a.Close()
		return answer{}, err
	}
	return answer{a.Conn, first[:n], a.late}, nil
}
