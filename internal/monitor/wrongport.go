package monitor

import (
	"net"
	"time"
)

// silence is how long a connection may send nothing before it is assumed to be a NATS client, which waits for the
// server's INFO. Client libraries give up after two seconds.
const silence = time.Second

// greeting is sent to a NATS client that connects to the monitoring port by mistake. The client shows the error to its
// user.
const greeting = "INFO {}\r\n-ERR 'This is the HTTP monitoring port; connect to the client port, 4222 by default'\r\n"

// greetingGrace is how long a NATS client has to read the greeting before the connection is reset. The silent peer may
// instead be a browser with a spare connection. It would take the greeting for a response, even after an orderly close,
// but it retries after a reset.
const greetingGrace = 200 * time.Millisecond

// wrongPortListener is an HTTP listener that sends an explanatory error to NATS clients that connect to it by mistake.
type wrongPortListener struct {
	net.Listener
	resetAfter time.Duration
}

func (l wrongPortListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &silentConn{c, time.AfterFunc(silence, func() {
		_, _ = c.Write([]byte(greeting)) // An error only means that the client has gone.
		time.AfterFunc(l.resetAfter, func() { reset(c) })
	})}, nil
}

// reset closes a connection with a TCP reset. It ignores errors, because the connection may be closed already.
func reset(c net.Conn) {
	if wrapper, ok := c.(interface{ NetConn() net.Conn }); ok {
		c = wrapper.NetConn()
	}
	if tcp, ok := c.(*net.TCPConn); ok {
		_ = tcp.SetLinger(0)
	}
	_ = c.Close()
}

// silentConn is a connection that has not sent anything yet.
type silentConn struct {
	net.Conn
	silent *time.Timer
}

// NetConn returns the underlying connection.
func (c *silentConn) NetConn() net.Conn { return c.Conn }

func (c *silentConn) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.silent.Stop()
	return n, err
}
