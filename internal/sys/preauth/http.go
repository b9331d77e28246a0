package preauth

import (
	"bytes"
	"cmp"
	"context"
	"log/slog"
	"net"
	"net/http"
	"sync/atomic"
	"time"
)

// The bounds on one HTTP connection. A handler that streams must extend its own write deadline.
const (
	headerBytesMax = 64 << 10 // leaves room for large cookies and JWTs
	headerTimeout  = 10 * time.Second
	readTimeout    = 30 * time.Second // includes a body that the handler ignores, which net/http still waits for
	writeTimeout   = 30 * time.Second
	idleTimeout    = 2 * time.Minute
)

// headerLineBytes is about the memory of one entry in an http.Header.
const headerLineBytes = 64

// HTTPOptions describe an HTTP port.
type HTTPOptions struct {
	Port          string // its name in the log
	Limits        Limits // zero: Monitoring
	Handler       http.Handler
	Logger        *slog.Logger
	HeaderTimeout time.Duration // 0: the default
	IdleTimeout   time.Duration // 0: the default

	// Wrap adds layers, such as TLS, to the listener. A layer's connections must have a NetConn method that returns
	// the connection below, as tls.Conn does. Wrap may be nil.
	Wrap func(net.Listener) net.Listener
}

// HTTPServer is an HTTP server whose connections belong to a Pool until they close or a handler releases their ticket.
type HTTPServer struct {
	server *http.Server
	pool   *Pool
	wrap   func(net.Listener) net.Listener
}

type connKey struct{}

// NewHTTPServer returns a server for one port.
func NewHTTPServer(o HTTPOptions) *HTTPServer {
	return &HTTPServer{pool: NewPool(o.Port, cmp.Or(o.Limits, Monitoring), o.Logger), wrap: o.Wrap, server: &http.Server{
		Handler:           o.Handler,
		MaxHeaderBytes:    headerBytesMax,
		ReadHeaderTimeout: cmp.Or(o.HeaderTimeout, headerTimeout),
		ReadTimeout:       max(o.HeaderTimeout, readTimeout),
		WriteTimeout:      writeTimeout,
		IdleTimeout:       cmp.Or(o.IdleTimeout, idleTimeout),
		ErrorLog:          slog.NewLogLogger(o.Logger.Handler(), slog.LevelDebug),
		ConnContext: func(ctx context.Context, c net.Conn) context.Context {
			return context.WithValue(ctx, connKey{}, unwrap(c))
		},
		ConnState: func(c net.Conn, state http.ConnState) { unwrap(c).changed(state) },
	}}
}

// Serve is http.Server.Serve.
func (s *HTTPServer) Serve(l net.Listener) error {
	l = httpListener{l, s.pool}
	if s.wrap != nil {
		l = s.wrap(l)
	}
	return s.server.Serve(l)
}

// Shutdown is http.Server.Shutdown.
func (s *HTTPServer) Shutdown(ctx context.Context) error { return s.server.Shutdown(ctx) }

// Close is http.Server.Close.
func (s *HTTPServer) Close() error { return s.server.Close() }

// RequestTicket returns the ticket of the request's connection, or nil if no HTTPServer received the request.
func RequestTicket(r *http.Request) *Ticket {
	if c, ok := r.Context().Value(connKey{}).(*httpConn); ok {
		return c.ticket
	}
	return nil
}

// AfterClose has fn called when the request's connection has closed and its handler has returned. It replaces an earlier
// function, and returns false if no HTTPServer received the request.
func AfterClose(r *http.Request, fn func()) bool {
	c, ok := r.Context().Value(connKey{}).(*httpConn)
	if ok {
		c.afterClose.Store(&fn)
	}
	return ok
}

// Aborter returns a function that closes the socket of a request, even after the handler has hijacked it and returned.
func Aborter(r *http.Request) func() {
	if c, ok := r.Context().Value(connKey{}).(*httpConn); ok {
		return func() { _ = c.Close() }
	}
	return func() {}
}

// ReplaceSocket puts a wrapper of the ticket's socket in its place, below any TLS. The handler must have hijacked the
// connection, and must not have begun to use it.
func ReplaceSocket(r *http.Request, socket net.Conn) {
	if c, ok := r.Context().Value(connKey{}).(*httpConn); ok {
		c.Conn = socket
	}
}

type httpListener struct {
	net.Listener
	pool *Pool
}

func (l httpListener) Accept() (net.Conn, error) {
	c, err := l.Listener.Accept()
	if err != nil {
		return nil, err
	}
	return &httpConn{metered: metered{c, l.pool.Admit(c)}}, nil
}

type httpConn struct {
	metered
	hijacked   atomic.Bool
	afterClose atomic.Pointer[func()]
}

func unwrap(c net.Conn) *httpConn {
	for {
		if own, ok := c.(*httpConn); ok {
			return own
		}
		c = c.(interface{ NetConn() net.Conn }).NetConn()
	}
}

// NetConn returns the underlying connection.
func (c *httpConn) NetConn() net.Conn { return c.Conn }

// Read counts each line extra, because a short header takes far more memory once it is parsed.
func (c *httpConn) Read(p []byte) (int, error) {
	n, err := c.metered.Read(p)
	if n > 0 && !c.ticket.released.Load() {
		c.ticket.charge(input, int64(headerLineBytes*bytes.Count(p[:n], []byte("\n"))))
	}
	return n, err
}

func (c *httpConn) changed(state http.ConnState) {
	switch state {
	case http.StateIdle:
		c.ticket.renew()
	case http.StateHijacked:
		c.hijacked.Store(true)
	case http.StateClosed: // The handler has returned, so its memory is free.
		c.ticket.Release()
		if fn := c.afterClose.Load(); fn != nil {
			(*fn)()
		}
	}
}

// Close releases the ticket of a hijacked connection, because net/http no longer reports its state.
func (c *httpConn) Close() error {
	if c.hijacked.Load() {
		c.ticket.Release()
	}
	return c.Conn.Close()
}

// CloseWrite lets net/http deliver an error response, such as 431, before unread input resets the connection.
func (c *httpConn) CloseWrite() error {
	if half, ok := c.Conn.(interface{ CloseWrite() error }); ok {
		return half.CloseWrite()
	}
	return nil
}
