package httpapi

import (
	"net"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv"
)

// queuedWrites is the capacity of the send buffer, in Write calls. It leaves room for the two writes of a login and for
// the requests that follow.
const queuedWrites = 8

// pipe gives an in-process connection a send buffer, as a socket has. Without one, a refused login deadlocks: the
// server writes its error while the client is still writing.
type pipe struct {
	net.Conn
	queue  chan []byte
	closed chan struct{}
	close  sync.Once
	writer sync.WaitGroup

	beforeRead atomic.Pointer[func()] // blocks while the reader of the response is behind
}

func newPipe(conn net.Conn) *pipe {
	p := &pipe{Conn: conn, queue: make(chan []byte, queuedWrites), closed: make(chan struct{})}
	p.writer.Go(func() {
		for {
			select {
			case data := <-p.queue:
				_, _ = conn.Write(data) // The reader sees the server's error, and then the end of the connection.
			case <-p.closed:
				return
			}
		}
	})
	return p
}

// InProcessConn implements nats.InProcessConnProvider.
func (p *pipe) InProcessConn() (net.Conn, error) { return p, nil }

func (p *pipe) Read(data []byte) (int, error) {
	if wait := p.beforeRead.Load(); wait != nil {
		(*wait)()
	}
	return p.Conn.Read(data)
}

// pace limits the reads of a connection from Handler.connect to the rate at which the watcher is consumed. The backlog
// of a slow HTTP client then stays in the server's output buffer, where it counts against the account's budget for
// unread data.
func pace(nc *nats.Conn, w *natskv.Watcher) {
	wait := w.AwaitRoom
	nc.Opts.InProcessServer.(*pipe).beforeRead.Store(&wait)
}

func (p *pipe) Write(data []byte) (int, error) {
	for piece := range slices.Chunk(data, pieceBytes) { // The queue must not hold another copy of a large value.
		select {
		case p.queue <- slices.Clone(piece):
		case <-p.closed:
			return 0, net.ErrClosed
		}
	}
	return len(data), nil
}

func (p *pipe) Close() error {
	p.close.Do(func() { close(p.closed) })
	defer p.writer.Wait()
	return p.Conn.Close()
}
