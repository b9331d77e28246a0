package node

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"time"

	"github.com/cleatkv/cleat/internal/httpapi"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/server"
	"github.com/cleatkv/cleat/internal/sys/preauth"
)

// httpTimeout limits an HTTP API request. It exceeds the three seconds for which a request waits for a leader, so that
// a bucket without a leader yields a definite error instead of a timeout.
const httpTimeout = 5 * time.Second

// startHTTPAPI opens the listener of the HTTP API, if the configuration has one.
func (n *node) startHTTPAPI() error {
	c := n.cfg.Load()
	o := c.HTTPAPI
	if o.Port == 0 {
		return nil
	}
	l, err := n.listen(o.Host, o.Port)
	if err != nil && o.Optional {
		n.log.Error("The HTTP API is disabled because its address is unavailable; change or remove kv.http", "error", err)
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot listen on the address of the HTTP API (kv.http): %w", err)
	}
	stopping, stop := context.WithCancel(context.Background())
	scheme, options := "http", preauth.HTTPOptions{
		Port: "HTTP API", Limits: preauth.Clients.Within(n.broker.Budget.Logins), Logger: n.log.Logger, IdleTimeout: time.Minute,
		Handler: &httpapi.Handler{
			Dial: n.dialInProcess, AuthDemanded: n.front.AuthDemanded, Operator: func() bool { return n.cfg.Load().Operator != nil },
			AllowedOrigins: o.AllowedOrigins, Timeout: httpTimeout, Stopping: stopping, Uploads: n.broker.Uploads,
			KeptMax: int(n.broker.Budget.Logins / httpapi.LoginBytes),
		},
	}
	if c.TLS != nil {
		scheme, options.Wrap = "https", withTLS(func() *tls.Config { return n.certificates.Load().clients.Config })
	}
	s := preauth.NewHTTPServer(options)
	done := n.serveHTTP(s, l, "HTTP API listener failed")
	n.onStop(func() error {
		stop()
		err := errors.Join(closeHTTP(s.Shutdown), s.Close())
		<-done
		return err
	})
	n.log.Info("Listening for HTTP API requests", "url", scheme+"://"+server.Shown(o.Host, l.Addr()))
	n.ports.HTTPAPI = portURLs(scheme, l.Addr())
	return nil
}

// dialInProcess opens an in-process client connection for an HTTP request. The server sees it as coming from the HTTP
// client's address, with that client's TLS certificates.
func (n *node) dialInProcess(r *http.Request) (net.Conn, error) {
	remote, err := netip.ParseAddrPort(r.RemoteAddr)
	if err != nil {
		return nil, err
	}
	client, pipe := net.Pipe()
	var conn net.Conn = relayed{pipe, net.TCPAddrFromAddrPort(remote), preauth.RequestTicket(r)}
	if r.TLS != nil {
		conn = encrypted{conn, *r.TLS}
	}
	served, err := n.front.ServeInProcess(conn, r.TLS, httpapi.ReplyCopies)
	if err != nil {
		return nil, err
	}
	return &httpapi.Conn{Conn: client, Memory: served, Parker: inProcess{served, n}}, nil
}

// inProcess implements httpapi.Parker.
type inProcess struct {
	*server.InProcess
	node *node
}

// BucketVersion returns the stream's configuration, which every change of it replaces.
func (p inProcess) BucketVersion(bucket string) any {
	if p.node.streams == nil {
		return nil
	}
	if cs := p.node.cluster.Stream(p.Account().Name(), kv.StreamName(bucket)); cs != nil {
		return cs.Config()
	}
	return nil
}

// relayed is an in-process connection that represents a remote HTTP client.
type relayed struct {
	net.Conn
	remote net.Addr
	ticket *preauth.Ticket
}

func (r relayed) RemoteAddr() net.Addr { return r.remote }

// SetWriteDeadline does nothing. The HTTP API stops reading while its client receives a large event, however long that
// takes, and closes the connection itself if that client stalls.
func (r relayed) SetWriteDeadline(time.Time) error { return nil }

// Ticket implements preauth.Carrier, so that a login also authenticates the HTTP connection.
func (r relayed) Ticket() *preauth.Ticket { return r.ticket }
