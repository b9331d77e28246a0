package monitor

import (
	"crypto/tls"
	"net"
	"time"
)

// silence is how long a connection may say nothing before it is taken for a NATS client's, which waits for the server to
// begin. Their libraries wait for two seconds.
const silence = time.Second

// greeting is what such a client understands, and shows to its user.
const greeting = "INFO {}\r\n-ERR 'This is the HTTP monitoring port; connect to the client port, 4222 by default'\r\n"

// strangers is a listener for HTTP that tells NATS clients where they are.
type strangers struct{ net.Listener }

func (l strangers) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if _, secure := c.(*tls.Conn); err != nil || secure {
		return c, err
	}
	return &newcomer{c, time.AfterFunc(silence, func() {
		_, _ = c.Write([]byte(greeting)) // Who has gone needs no advice. What he answers ends the connection: it is no HTTP.
	})}, nil
}

// newcomer is a connection on which nothing has been said yet.
type newcomer struct {
	net.Conn
	silent *time.Timer
}

func (c *newcomer) Read(b []byte) (int, error) {
	n, err := c.Conn.Read(b)
	c.silent.Stop()
	return n, err
}
