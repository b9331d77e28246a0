package cli

import (
	"errors"
	"fmt"
	"io"
	"strings"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	refusalReportInterval = time.Minute
	reloadInterval        = 5 * time.Second // A reload may run a secret manager's tool.
)

// login keeps a connection retrying when a server refuses its reconnect, where nats.go would close it for good. After a
// refusal it reads the credentials again, because they may have been rotated. The first connect still fails immediately.
type login struct {
	options      Options
	context, url string // as of the first connect
	log          io.Writer

	current atomic.Pointer[nats.Options] // holds the credentials

	reported, reloaded time.Time // owned by the connection's callback goroutine
}

// install is a nats.Option that follows those with the credentials, and replaces them with callbacks. nats.go has no
// callback for the public half of an nkey.
func (l *login) install(o *nats.Options) error {
	l.current.Store(new(*o))
	o.IgnoreAuthErrorAbort = true
	if o.User != "" {
		o.User, o.Password, o.UserInfo = "", "", func() (string, string) {
			current := l.current.Load()
			return current.User, current.Password
		}
	}
	if o.Token != "" && !strings.Contains(l.url, "@") { // nats.go refuses a callback beside a token in the URL.
		o.Token, o.TokenHandler = "", func() string { return l.current.Load().Token }
	}
	if o.UserJWT != nil {
		o.UserJWT = func() (string, error) { return l.current.Load().UserJWT() }
		o.SignatureCB = func(nonce []byte) ([]byte, error) { return l.current.Load().SignatureCB(nonce) }
	}
	return nil
}

// failed handles an asynchronous error of the connection.
func (l *login) failed(err error) {
	if !natskv.Denied(err) || errors.Is(err, nats.ErrPermissionViolation) {
		return
	}
	text := message(err)
	if time.Since(l.reloaded) >= reloadInterval {
		if err := l.reload(); err != nil {
			text += "; cannot reload the credentials: " + message(err)
		}
		l.reloaded = time.Now()
	}
	if time.Since(l.reported) >= refusalReportInterval {
		fmt.Fprintf(l.log, "cleat: the server refused the login, will retry: %s\n", text)
		l.reported = time.Now()
	}
}

// succeeded handles a reconnect, and reports whether a refusal preceded it.
func (l *login) succeeded() (refused bool) {
	refused, l.reported, l.reloaded = !l.reported.IsZero(), time.Time{}, time.Time{}
	return refused
}

func (l *login) reload() error {
	settings, name, err := l.options.load()
	if err != nil {
		return err
	}
	if name != l.context || settings.URL != l.url { // Its credentials are not meant for this server.
		return errors.New("the context now names other servers")
	}
	identity, err := settings.identity()
	if err != nil {
		return err
	}
	fresh, old := new(nats.Options), l.current.Load()
	for _, set := range identity {
		if err := set(fresh); err != nil {
			return err
		}
	}
	if fresh.Nkey != old.Nkey || (fresh.UserJWT == nil) != (old.UserJWT == nil) || (fresh.User == "") != (old.User == "") {
		return errors.New("a new nkey or another kind of login needs a restart of this command")
	}
	l.current.Store(fresh)
	return nil
}
