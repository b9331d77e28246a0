package node

import (
	"context"
	"crypto/tls"
	"fmt"
	"log/slog"
	"net"
	"net/http"
	"net/url"
	"time"

	"github.com/coder/websocket"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/server"
	"github.com/cleatkv/cleat/internal/sys/preauth"
	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// startWebSocket opens the listener for browsers, if there shall be one. Behind the upgrade its
// connections are like all others.
func (n *node) startWebSocket() error {
	w := n.cfg.Load().WebSocket
	if w.Port == 0 {
		return nil
	}
	l, err := n.listen(w.Host, w.Port)
	if err != nil {
		return fmt.Errorf("can't listen to the websocket port: %w", err)
	}
	n.front.SetWebSocketAddr(l.Addr().(*net.TCPAddr))
	ctx, cancel := context.WithCancel(context.Background())
	scheme, options := "ws", preauth.HTTPOptions{
		Port: "WebSocket", Limits: preauth.Clients.Within(n.broker.Budget.Logins), Handler: openTo(ctx, &w, n.front, n.log.Logger), Logger: n.log.Logger,
		HeaderTimeout: w.HandshakeTimeout, IdleTimeout: w.HandshakeTimeout,
	}
	if w.TLS != nil {
		scheme, options.Wrap = "wss", withTLS(func() *tls.Config { return n.certificates.Load().webSocket })
	}
	s := preauth.NewHTTPServer(options)
	done := n.serveHTTP(s, l, "WebSocket listener failed")
	n.onStop(func() error {
		err := s.Close()
		<-done
		cancel() // The front end has closed the connections that were upgraded.
		return err
	})
	n.log.Info(fmt.Sprintf("Listening for websocket clients on %s://%s", scheme, server.Shown(w.Host, l.Addr())))
	n.bound.webSocket.set(l.Addr())
	n.ports.WebSocket = portURLs(scheme, l.Addr())
	return nil
}

// openTo lets those in whose origin is allowed.
func openTo(ctx context.Context, w *config.WebSocket, front *server.Server, log *slog.Logger) http.Handler {
	up := upgrade(ctx, w, log, func(nc net.Conn) { front.Serve(nc, auth.WebSocket) })
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		if !allowedOrigin(w, r) {
			http.Error(rw, "origin not allowed", http.StatusForbidden)
			return
		}
		up.ServeHTTP(rw, r)
	})
}

// upgrade returns a handler that upgrades each request and passes the connection to serve. The caller checks the origin.
func upgrade(ctx context.Context, w *config.WebSocket, log *slog.Logger, serve func(net.Conn)) http.Handler {
	options := &websocket.AcceptOptions{
		InsecureSkipVerify: true, // allowedOrigin has looked, by nats-server's rules.
	}
	if w.Compression {
		options.CompressionMode, options.CompressionThreshold = websocket.CompressionNoContextTakeover, compressFrom
	}
	return http.HandlerFunc(func(rw http.ResponseWriter, r *http.Request) {
		for k, v := range w.Headers {
			rw.Header().Set(k, v)
		}
		c, err := websocket.Accept(rw, r, options)
		if err != nil {
			log.Debug("WebSocket handshake failed", "client", r.RemoteAddr, "error", err)
			return
		}
		u := upgraded{Conn: websocket.NetConn(ctx, c, websocket.MessageBinary), ticket: preauth.RequestTicket(r), abort: preauth.Aborter(r)}
		if socket := rawio.NewBacklog(u.ticket.Socket()); socket != nil {
			preauth.ReplaceSocket(r, socket)
			u.frames = &server.Framed{Socket: socket, Write: func(p []byte) error {
				err := c.Write(context.Background(), websocket.MessageBinary, p) // It does not block.
				if err != nil {
					u.abort() // The caller closes next, and must not wait for a handshake.
				}
				return err
			}}
			if rw.Header().Get("Sec-WebSocket-Extensions") != "" {
				u.frames.CostlyFrom = compressFrom
			}
		}
		var nc net.Conn = u
		if r.TLS != nil {
			nc = encrypted{nc, *r.TLS}
		}
		serve(nc)
	})
}

// compressFrom is the size of the smallest frame that is compressed.
const compressFrom = 512

// closeTimeout bounds the closing handshake of a WebSocket.
const closeTimeout = 5 * time.Second

// upgraded is a WebSocket connection.
type upgraded struct {
	net.Conn
	ticket *preauth.Ticket
	abort  func()         // closes the socket
	frames *server.Framed // nil if every write may block
}

// Framed lets the server write without a goroutine.
func (u upgraded) Framed() *server.Framed { return u.frames }

// Ticket implements preauth.Carrier.
func (u upgraded) Ticket() *preauth.Ticket { return u.ticket }

// Close enforces closeTimeout, because the library waits without a deadline for the rest of an unfinished frame.
func (u upgraded) Close() error {
	if u.frames != nil && !u.frames.Socket.Empty() {
		u.abort() // The client is not reading, so it would not answer the handshake.
	}
	defer time.AfterFunc(closeTimeout, u.abort).Stop()
	return u.Conn.Close()
}

// encrypted is a connection over one with TLS, whose certificates say who the client is.
type encrypted struct {
	net.Conn
	state tls.ConnectionState
}

// ConnectionState is what the server asks a connection for.
func (e encrypted) ConnectionState() tls.ConnectionState { return e.state }

// Ticket implements preauth.Carrier.
func (e encrypted) Ticket() *preauth.Ticket { return preauth.TicketOf(e.Conn) }

// Framed returns that of the connection inside.
func (e encrypted) Framed() *server.Framed { return server.FramedOf(e.Conn) }

// allowedOrigin applies the rules about origins. Without any all are welcome, as with nats-server:
// clients authenticate by what they send, not by what a browser adds. It refuses origins beside the list, and by same_origin those that are not this server
// itself, even when they are on the list. Only browsers send any.
func allowedOrigin(w *config.WebSocket, r *http.Request) bool {
	origin := r.Header.Get("Origin")
	if origin == "" {
		return true
	}
	u, err := url.Parse(origin)
	if err != nil {
		return false
	}
	if w.SameOrigin && u.Host != r.Host {
		return false
	}
	if len(w.AllowedOrigins) == 0 {
		return true
	}
	for _, a := range w.AllowedOrigins {
		if allowed, err := url.Parse(a); err == nil && allowed.Scheme == u.Scheme && allowed.Host == u.Host {
			return true
		}
	}
	return false
}
