// Package httpapi serves buckets over HTTP, as docs/openapi.yaml specifies.
//
// Each request has an in-process client connection with the request's credentials, and sends the requests of an ordinary
// client. The package therefore makes no decision about authentication, permissions or limits.
package httpapi

import (
	"context"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"net/url"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/spool"
)

// inboxHeader is the HTTP header that sets a custom inbox prefix, for a user who may not subscribe to _INBOX.
const inboxHeader = "Cleat-Inbox-Prefix"

// Handler is the HTTP API.
type Handler struct {
	// Dial returns a new client connection to the server, on behalf of the HTTP client. If it returns an error, the
	// request is refused.
	Dial func(*http.Request) (net.Conn, error)
	// AuthDemanded reports whether the server refuses clients without credentials.
	AuthDemanded func() bool
	// Operator reports whether the server runs in NATS operator mode, where Bearer credentials are user JWTs instead of
	// tokens.
	Operator func() bool

	AllowedOrigins []string
	Timeout        time.Duration   // for each request to the server
	Stopping       context.Context // ends the watches
	Uploads        *spool.Uploads  // required if Dial returns a Conn
	KeptMax        int             // bounds the logins that idle HTTP connections keep; see Parker

	kept keptLogins
}

// call is one request with its connection.
type call struct {
	h      *Handler
	w      http.ResponseWriter
	r      *http.Request
	ctx    context.Context // canceled with the cause if the server denies a permission
	query  url.Values
	key    string // or the id of a lease
	js     jetstream.JetStream
	bucket *natskv.Bucket // nil for the list of buckets
	upload spool.Payload  // a large body

	keeps    bool // the endpoint may use and leave a kept login
	login    *login
	counters *natskv.Counters
	touches  *natskv.Touches

	// An action may be repeated (see onBucket), but the body can be read only once.
	value   func() ([]byte, error)
	hasBody bool

	deny atomic.Pointer[context.CancelCauseFunc] // receives a permission violation; see attempt
}

func (h *Handler) ServeHTTP(w http.ResponseWriter, r *http.Request) {
	header := w.Header()
	header.Set("X-Content-Type-Options", "nosniff")
	header.Set("Content-Security-Policy", "default-src 'none'; sandbox")
	header.Set("Cache-Control", "no-store")
	header.Set("Vary", "Origin")
	// Both deadlines fail only on a closed connection.
	_ = http.NewResponseController(w).SetWriteDeadline(time.Time{})
	if r.ContentLength != 0 {
		_ = http.NewResponseController(w).SetReadDeadline(time.Now().Add(pieceTimeout))
	}
	if err := h.serve(w, r); err != nil && !retryEventSource(w, r, err) {
		writeError(w, err)
	}
}

func (h *Handler) serve(w http.ResponseWriter, r *http.Request) (err error) {
	if err := h.checkOrigin(w, r); err != nil {
		return err
	}
	c := &call{h: h, w: w, r: r}
	bucket, action, err := c.route()
	if action == nil {
		return err
	}
	ctx, deny := context.WithCancelCause(r.Context())
	defer deny(nil)
	c.ctx = ctx
	c.deny.Store(&deny)
	if err := c.logIn(); err != nil {
		return err
	}
	defer c.upload.Release()
	defer func() { c.logOut(err) }()
	if bucket == "" {
		err = action()
	} else {
		err = c.onBucket(bucket, action)
	}
	if err != nil && lineTooLong(c.js.Conn().LastError()) {
		return failf(http.StatusBadRequest, "the bucket name, key, filter or inbox prefix is too long for the server's max_control_line")
	}
	if denied := context.Cause(ctx); err != nil && errors.Is(denied, nats.ErrPermissionViolation) {
		return denied
	}
	return err
}

// checkOrigin refuses a request from a web page unless the page's origin is in AllowedOrigins. The API serves no pages
// itself, so every such request is cross-origin.
func (h *Handler) checkOrigin(w http.ResponseWriter, r *http.Request) error {
	const hint = "add it to http_allowed_origins in the kv block of the configuration"
	origin, site := r.Header.Get("Origin"), r.Header.Get("Sec-Fetch-Site")
	switch {
	case slices.ContainsFunc(h.AllowedOrigins, func(allowed string) bool { return strings.EqualFold(allowed, origin) }):
		w.Header().Set("Access-Control-Allow-Origin", origin)
		w.Header().Set("Access-Control-Expose-Headers", "ETag, Cleat-Expiry, Cleat-Remaining")
	case origin != "", site != "" && site != "none":
		return failf(http.StatusForbidden, "cross-origin requests are refused; to allow an origin, "+hint)
	case !h.AuthDemanded() && h.rebound(r):
		return failf(http.StatusForbidden, "host name %q is not recognized; use localhost or an IP address, or "+hint, r.Host)
	}
	return nil
}

// rebound reports whether a request may be a DNS rebinding attack: it reached a loopback address under a host name that
// an attacker could control. The Origin check does not catch this, because a browser omits the Origin header when a
// page reads from its own host name.
func (h *Handler) rebound(r *http.Request) bool {
	if local, ok := r.Context().Value(http.LocalAddrContextKey).(*net.TCPAddr); !ok || !local.IP.IsLoopback() || r.TLS != nil {
		return false
	}
	host := strings.ToLower((&url.URL{Host: r.Host}).Hostname())
	if _, err := netip.ParseAddr(host); err == nil || host == "" || host == "localhost" || strings.HasSuffix(host, ".localhost") {
		return false
	}
	return !slices.ContainsFunc(h.AllowedOrigins, func(origin string) bool {
		u, err := url.Parse(origin)
		return err == nil && strings.EqualFold(u.Hostname(), host)
	})
}

// connect opens a client connection with the request's credentials. deny is called when the server reports a permission
// violation, which it does asynchronously instead of replying.
func (h *Handler) connect(r *http.Request, deny func(error)) (jetstream.JetStream, error) {
	options := []nats.Option{
		nats.Name("HTTP API"), nats.NoReconnect(), nats.Timeout(h.Timeout), nats.SkipHostLookup(),
		nats.IgnoreDiscoveredServers(), // A refused login would be retried for each peer, on the closed pipe.
		nats.ErrorHandler(func(_ *nats.Conn, _ *nats.Subscription, err error) {
			// Ignore a permission violation for a range read, because listing the keys then falls back to a consumer.
			if errors.Is(err, nats.ErrPermissionViolation) && !strings.Contains(err.Error(), `"`+jetstream.DefaultAPIPrefix+api.RangeSubject) {
				deny(err)
			}
		}),
	}
	if prefix := r.Header.Get(inboxHeader); prefix != "" {
		if !kv.ValidKey(prefix) {
			return nil, failf(http.StatusBadRequest, "invalid %s %q: use a subject without wildcards", inboxHeader, prefix)
		}
		options = append(options, nats.CustomInboxPrefix(prefix))
	}
	scheme, token, _ := strings.Cut(r.Header.Get("Authorization"), " ")
	token = strings.TrimSpace(token)
	switch user, password, basic := r.BasicAuth(); {
	case basic:
		options = append(options, nats.UserInfo(user, password))
	case scheme == "":
	case !strings.EqualFold(scheme, "Bearer") || token == "":
		return nil, failf(http.StatusUnauthorized, "invalid Authorization header: use Basic or Bearer credentials")
	case h.Operator():
		options = append(options, nats.UserJWT(func() (string, error) { return token, nil }, func([]byte) ([]byte, error) { return nil, nil }))
	default:
		options = append(options, nats.Token(token))
	}
	conn, err := h.Dial(r)
	if err != nil {
		return nil, failure{http.StatusForbidden, err}
	}
	p := newPipe(conn)
	nc, err := nats.Connect("", append(options, nats.InProcessServer(p))...)
	if err != nil {
		_ = p.Close() // The library may have closed it.
		if lineTooLong(err) {
			return nil, failf(http.StatusBadRequest, "the credentials are too long for the server's max_control_line")
		}
		return nil, fmt.Errorf("cannot log in: %w", err)
	}
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(h.Timeout))
	if err != nil {
		nc.Close()
	}
	return js, err
}
