package cli

import (
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"io"
	"net"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"github.com/nats-io/nkeys"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/sys/wholefile"
)

// Conn is the connection of a Session.
type Conn = natskv.Conn

// Session is a connection and what a command needs to know about it.
type Session struct {
	Conn    *Conn
	JS      jetstream.JetStream
	Context string // name of the context that has supplied the URL, "" if none
	URL     string // where it was asked to connect
	Colors  string // color scheme, "" if none
	Timeout time.Duration
	Target  Target // for suggested commands

	noFailover bool // the flag; some commands stay on their server without it

	// denied is the last permission violation. The server reports it out of band, so a request that does not await
	// it ends with a timeout; Explain puts the two together.
	denied    atomic.Pointer[error]
	tolerated sync.Map // see Tolerate
}

// Connect opens a connection as the options, the environment and the context say. A connection that is
// lost and found again is reported on log, and so are requests and answers if Options.Trace is set.
func (o *Options) Connect(ctx context.Context, log io.Writer) (*Session, error) {
	settings, name, err := o.resolve()
	if err != nil {
		return nil, err
	}
	s := &Session{
		Conn:    &Conn{Movable: !o.NoFailover},
		URL:     firstOf(settings.URL, nats.DefaultURL),
		Colors:  settings.ColorScheme,
		Timeout: o.Timeout,
		Target:  o.target(settings, name),

		noFailover: o.NoFailover,
	}
	if o.applied.URL == "" {
		s.Context = name
	}
	log = Escaping(log)
	opts, err := settings.natsOptions()
	if err != nil {
		return nil, err
	}
	if o.NoFailover {
		if n := len(serverURLs(s.URL)); n > 1 {
			return nil, Usagef("--no-failover needs one server, but %d are configured: choose one with --server", n)
		}
		opts = append(opts, nats.IgnoreDiscoveredServers())
	}
	dialer, err := newDialer(settings.SocksProxy, o.Timeout)
	if err != nil {
		return nil, err
	}
	login := &login{options: *o, context: name, url: settings.URL, log: log}
	opts = append(opts, login.install, nats.Name(o.ConnectionName), nats.Timeout(o.Timeout), nats.MaxReconnects(-1),
		// With a nearly fixed pause, retries can synchronize with other clients, so that a round-robin load balancer
		// sends every one to the same hung server.
		nats.ReconnectWait(time.Second), nats.ReconnectJitter(time.Second, time.Second))
	s.Conn.Conn, err = connectAny(ctx, dialer, s.URL, opts)
	if err != nil {
		if ctx.Err() != nil {
			return nil, ctx.Err()
		}
		return nil, connectError(err, s.URL, settings.URL != "")
	}
	s.handleEvents(login, log)
	js, err := newJetStream(s.Conn, settings, o, log)
	if err != nil {
		s.Conn.Close()
		return nil, err
	}
	s.JS = natskv.NewAPI(js, s.Conn)
	return s, nil
}

// moveSeriesGap ends a series of reconnects that the command has chosen itself. Only the first is reported, because
// without a quorum the command keeps moving from server to server.
const moveSeriesGap = 10 * time.Second

// handleEvents installs the connection's callbacks. As options, they would also report on abandoned attempts.
func (s *Session) handleEvents(login *login, log io.Writer) {
	var reconnected time.Time // owned by the connection's callback goroutine; zero if the next reconnect is news
	s.Conn.SetErrorHandler(func(nc *nats.Conn, sub *nats.Subscription, err error) {
		s.asyncError(nc, sub, err)
		login.failed(err)
	})
	s.Conn.SetDisconnectErrHandler(func(_ *nats.Conn, err error) {
		if err != nil {
			fmt.Fprintf(log, "cleat: disconnected: %s, will reconnect\n", message(err))
			reconnected = time.Time{}
		}
	})
	s.Conn.SetReconnectHandler(func(nc *nats.Conn) {
		if login.succeeded() {
			s.denied.Store(nil) // The refusal explains no later timeout.
			reconnected = time.Time{}
		}
		if time.Since(reconnected) > moveSeriesGap {
			fmt.Fprintf(log, "cleat: reconnected to %s\n", StripURLs(nc.ConnectedUrl()))
		}
		reconnected = time.Now()
	})
}

// Server describes the server that the session is connected to now, such as "staging: n1 at nats://10.0.0.1:4222".
// The name tells servers apart behind a tunnel or a load balancer.
func (s *Session) Server() string {
	server := StripURLs(firstOf(s.Conn.ConnectedUrl(), s.URL)) // The former is empty during a reconnect.
	if name := s.Conn.ConnectedServerName(); name != "" && name != s.Conn.ConnectedServerId() {
		server = name + " at " + server
	}
	if s.Context != "" {
		server = s.Context + ": " + server
	}
	if domain := s.JS.Options().Domain; domain != "" {
		server += ", domain " + domain
	}
	return oneLine(server)
}

// API returns the client core on this connection.
func (s *Session) API() natskv.API { return natskv.APIOf(s.JS) }

// Close ends the connection. Nothing is pending: every command waits for its answers.
func (s *Session) Close() { s.Conn.Close() }

func (s *Session) asyncError(_ *nats.Conn, _ *nats.Subscription, err error) {
	if errors.Is(err, nats.ErrPermissionViolation) || errors.Is(err, nats.ErrAuthorization) {
		if !s.tolerates(err) {
			s.denied.Store(&err) // First, so that Explain finds it when a wait ends.
		}
		s.Conn.Deny(err)
	}
}

// Tolerate declares that the command can work without permission for the subjects that contain text. Explain then does
// not blame a later timeout on a denial of those subjects.
func (s *Session) Tolerate(text string) { s.tolerated.Store(text, nil) }

func (s *Session) tolerates(violation error) (found bool) {
	s.tolerated.Range(func(text, _ any) bool {
		found = strings.Contains(violation.Error(), text.(string))
		return !found
	})
	return found
}

// Explain replaces a timeout, a denial or a closed connection with its cause, if the server has reported one
// separately.
func (s *Session) Explain(err error) error {
	last := s.Conn.LastError()
	if errors.Is(err, nats.ErrConnectionClosed) && last != nil && strings.Contains(strings.ToLower(last.Error()), "maximum control line exceeded") {
		return &Error{Code: ExitGeneral, Err: errors.New("the server refused the request: maximum control line exceeded"), Hints: []string{
			"the key or filter is too long; the server's max_control_line (4 KiB by default) limits its length"}}
	}
	if s.awaitsServers(err) {
		return &Error{Code: ExitUnavailable, Err: fmt.Errorf("cluster %s has not formed yet and is waiting for servers", s.Conn.ConnectedClusterName()),
			Hints: []string{"start every server in cluster.routes; this server's log says which are missing, or need their data volume or --new-cluster"}}
	}
	denied := s.denied.Load()
	if errors.Is(last, nats.ErrPermissionViolation) && !s.tolerates(last) {
		denied = &last // A wait can notice it before asyncError is called.
	}
	unexplained := errors.Is(err, natskv.ErrDenied) && !errors.As(err, new(*Error))
	if denied != nil && (unexplained || ExitCode(err) == ExitUnavailable) {
		return &Error{Code: ExitAuth, Err: *denied, Hints: []string{
			"connect as a user with this permission: --user, --creds, --nkey or --context"}}
	}
	if errors.Is(err, natskv.ErrCutOff) && s.noFailover {
		return WithHints(err, "to let the command try the other servers, omit --no-failover")
	}
	return err
}

// awaitsServers reports whether a request found no responder because the server's cluster has not formed. Such a server
// announces JetStream, but does not serve its API yet.
func (s *Session) awaitsServers(err error) bool {
	if !errors.Is(err, nats.ErrNoResponders) && !errors.Is(err, jetstream.ErrJetStreamNotEnabled) {
		return false
	}
	if enabled, _ := s.Conn.ConnectedServerJetStream(); !enabled || s.Conn.ConnectedClusterName() == "" {
		return false
	}
	_, err = s.Conn.Request(jetstream.DefaultAPIPrefix+"INFO", nil, s.Timeout)
	return errors.Is(err, nats.ErrNoResponders)
}

func connectError(err error, target string, asked bool) error {
	e := &Error{Code: ExitUnavailable, Err: fmt.Errorf("cannot connect to %s: %w", config.RedactURL(target), err)}
	var network *net.OpError
	switch {
	case natskv.Denied(err):
		e.Code = ExitAuth
		e.Hints = []string{"authenticate with --user and --password, --token, --creds, --nkey or --context"}
	case errors.As(err, new(*tls.CertificateVerificationError)):
		e.Hints = []string{"trust the server's certificate authority: --tlsca FILE", "or connect to a host name that its certificate lists"}
	case errors.As(err, &network) && network.Op == "read" && network.Timeout():
		e.Hints = []string{"the server sent no greeting: check that this is its client port (4222 by default), not the HTTP monitoring port",
			"if it is, the server may be frozen or overloaded"}
	case asked:
		e.Hints = []string{"check that the server is running and that this is its address",
			"or start a local server: cleat server"}
	default:
		e.Hints = []string{"start a server: cleat server", "or connect to another one: --server URL or --context NAME"}
	}
	return e
}

func newJetStream(conn *Conn, s Settings, o *Options, log io.Writer) (jetstream.JetStream, error) {
	trace := &jetstream.ClientTrace{
		RequestSent: func(subject string, payload []byte) {
			if o.Trace {
				fmt.Fprintf(log, ">>> %s\n%s\n\n", oneLine(subject), oneLine(string(payload)))
			}
		},
		ResponseReceived: func(subject string, payload []byte, h nats.Header) {
			if conn.NoteReply(h); o.Trace {
				fmt.Fprintf(log, "<<< %s: %s\n\n", oneLine(subject), oneLine(string(payload)))
			}
		},
	}
	nc, opts := conn.Conn, []jetstream.JetStreamOpt{jetstream.WithDefaultTimeout(o.Timeout), jetstream.WithClientTrace(trace)}
	switch {
	case s.JSDomain != "":
		return jetstream.NewWithDomain(nc, s.JSDomain, opts...)
	case s.JSAPIPrefix != "":
		return jetstream.NewWithAPIPrefix(nc, s.JSAPIPrefix, opts...)
	default:
		return jetstream.New(nc, opts...)
	}
}

func (s *Settings) natsOptions() ([]nats.Option, error) {
	if s.WindowsCertStore != "" {
		return nil, errors.New("the context uses the Windows certificate store, which is not supported: use cert, key and ca files")
	}
	opts, err := s.identity()
	if err != nil {
		return nil, err
	}
	files := []*string{&s.Cert, &s.Key, &s.CA}
	for _, p := range files {
		scheme, path := splitScheme(*p)
		if scheme != "" && scheme != "file" {
			return nil, fmt.Errorf("a TLS certificate or key must be a file, not %s", scheme)
		}
		if err := wholefile.Check(path, wholefile.Bytes); err != nil {
			return nil, err
		}
		*p = path
	}
	if s.Cert != "" && s.Key != "" {
		opts = append(opts, nats.ClientCert(s.Cert, s.Key))
	}
	if s.CA != "" {
		opts = append(opts, nats.RootCAs(s.CA))
	}
	if s.TLSFirst {
		opts = append(opts, nats.TLSHandshakeFirst())
	}
	if s.InboxPrefix != "" {
		opts = append(opts, nats.CustomInboxPrefix(s.InboxPrefix))
	}
	return opts, nil
}

// identity is who we connect as: a user, credentials, an nkey or a JWT, in this order, and a token.
func (s *Settings) identity() ([]nats.Option, error) {
	var opts []nats.Option
	switch {
	case s.User != "":
		password, err := literal(s.Password)
		if err != nil {
			return nil, fmt.Errorf("password: %w", err)
		}
		opts = append(opts, nats.UserInfo(s.User, password))
	case s.Creds != "":
		data, err := secret(s.Creds)
		if err != nil {
			return nil, fmt.Errorf("credentials: %w", err)
		}
		opts = append(opts, nats.UserCredentialBytes(data))
	case s.NKey != "":
		opt, err := nkeyOption(s.NKey)
		if err != nil {
			return nil, fmt.Errorf("nkey: %w", err)
		}
		opts = append(opts, opt)
	case s.UserJWT != "":
		jwt, err := literal(s.UserJWT)
		if err != nil {
			return nil, fmt.Errorf("user JWT: %w", err)
		}
		seed, err := literal(s.UserSeed)
		if err != nil {
			return nil, fmt.Errorf("user seed: %w", err)
		}
		opts = append(opts, jwtOption(jwt, seed))
	}
	if s.Token != "" {
		token, err := literal(s.Token)
		if err != nil {
			return nil, fmt.Errorf("token: %w", err)
		}
		opts = append(opts, nats.Token(token))
	}
	return opts, nil
}

func nkeyOption(ref string) (nats.Option, error) {
	data, err := secret(ref)
	if err != nil {
		return nil, err
	}
	pair, err := nkeys.ParseDecoratedNKey(data)
	if err != nil {
		return nil, err
	}
	public, err := pair.PublicKey()
	if err != nil {
		return nil, err
	}
	return nats.Nkey(public, pair.Sign), nil
}

func jwtOption(jwt, seed string) nats.Option {
	if seed != "" {
		return nats.UserJWTAndSeed(jwt, seed)
	}
	// A bearer JWT needs no signature.
	return nats.UserJWT(func() (string, error) { return jwt, nil },
		func([]byte) ([]byte, error) { return nil, nil })
}
