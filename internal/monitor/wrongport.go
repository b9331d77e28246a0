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

// wrongPortListener is an HTTP listener that sends an explanatory error to NATS clients that connect to it by mistake.
type wrongPortListener struct{ net.Listener }

func (l wrongPortListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &silentConn{c, time.AfterFunc(silence, func() {
		// The write error is ignored, because it only means that the client has gone. Otherwise the client replies in
		// the NATS protocol, and the HTTP server closes the connection as malformed.
		_, _ = c.Write([]byte(greeting))
	})}, nil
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
