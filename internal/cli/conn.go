package cli

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/subject"
)

// ErrDenied ends the wait for a reply that cannot arrive because of a permission violation. It is a timeout that comes
// early, so callers fall back or give up as they do after any timeout, and Session.Explain names the violation.
var ErrDenied = fmt.Errorf("%w", context.DeadlineExceeded)

// SharedInbox stands for the subscription on which nats.go receives the replies to all Request calls.
const SharedInbox = ""

// Conn is a connection whose requests fail as soon as the server denies them.
//
// The server never replies to a denied request. It reports the violation separately and names only the subject. Conn
// therefore records the subjects that each wait depends on, and a violation ends only the waits that it concerns.
type Conn struct {
	*nats.Conn
	apiPrefix string // of --js-api-prefix, with its final dot; "" if none

	mu struct {
		sync.Mutex
		waits map[*wait]struct{}
		// sharedDenied is set if the server denied SharedInbox. nats.go subscribes to it once per connection, so later
		// requests cause no further violation.
		sharedDenied bool
	}
}

// Await returns a context that ends with ErrDenied if the server denies the subscription to inbox, or a publish that
// matches one of the patterns. A pattern may omit the JetStream API prefix. Call Await before subscribing and
// publishing, and cancel the context when the wait is over.
func (c *Conn) Await(ctx context.Context, inbox string, patterns ...string) (context.Context, context.CancelFunc) {
	w := c.register(ctx, inbox, patterns)
	return w, func() {
		c.unregister(w)
		w.cancel(nil)
	}
}

// RequestWithContext sends a request and waits for its reply or its denial.
func (c *Conn) RequestWithContext(ctx context.Context, subject string, data []byte) (*nats.Msg, error) {
	return c.RequestMsgWithContext(ctx, &nats.Msg{Subject: subject, Data: data})
}

// RequestMsgWithContext is RequestWithContext for a message with headers.
func (c *Conn) RequestMsgWithContext(ctx context.Context, m *nats.Msg) (*nats.Msg, error) {
	ctx, cancel := c.Await(ctx, SharedInbox, m.Subject)
	defer cancel()
	return c.Conn.RequestMsgWithContext(ctx, m)
}

// Request is RequestWithContext with a timeout.
func (c *Conn) Request(subject string, data []byte, timeout time.Duration) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return c.RequestWithContext(ctx, subject, data)
}

// AwaitStart is Await for a request that starts a watch, whose context must outlive the request. After started is
// called, no violation ends the context.
func (c *Conn) AwaitStart(ctx context.Context, patterns ...string) (_ context.Context, started func()) {
	w := c.register(ctx, SharedInbox, patterns)
	return w, func() { c.unregister(w) }
}

func (c *Conn) register(ctx context.Context, inbox string, patterns []string) *wait {
	w := &wait{parent: ctx, inbox: inbox}
	w.Context, w.cancel = context.WithCancelCause(ctx)
	for _, p := range patterns {
		w.patterns = append(w.patterns, c.trimAPIPrefix(p))
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	if inbox == SharedInbox && c.mu.sharedDenied {
		w.cancel(ErrDenied)
	}
	if c.mu.waits == nil {
		c.mu.waits = make(map[*wait]struct{})
	}
	c.mu.waits[w] = struct{}{}
	return w
}

func (c *Conn) unregister(w *wait) {
	c.mu.Lock()
	defer c.mu.Unlock()
	delete(c.mu.waits, w)
}

var (
	violationRe = regexp.MustCompile(`Violation for (Publish|Subscription) to "(\S+)"`)
	apiPrefixRe = regexp.MustCompile(`^\$JS\.([^.]+\.)?API\.`)
)

// deny ends the waits that a permission violation on nc concerns.
func (c *Conn) deny(nc *nats.Conn, violation error) {
	match := violationRe.FindStringSubmatch(violation.Error())
	if match == nil {
		return
	}
	publish, denied := match[1] == "Publish", match[2]
	if publish {
		denied = c.trimAPIPrefix(denied)
	} else if reply := nc.NewRespInbox(); denied == reply[:strings.LastIndexByte(reply, '.')]+".*" {
		denied = SharedInbox
	}
	matches := func(pattern string) bool { return subject.Match(pattern, denied) }
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.sharedDenied = c.mu.sharedDenied || !publish && denied == SharedInbox
	for w := range c.mu.waits { // order: the waits are independent
		if publish && slices.ContainsFunc(w.patterns, matches) || !publish && w.inbox == denied {
			w.cancel(ErrDenied)
		}
	}
}

// disconnected forgets a denial of SharedInbox, because nats.go subscribes again when it reconnects.
func (c *Conn) disconnected() {
	c.mu.Lock()
	defer c.mu.Unlock()
	c.mu.sharedDenied = false
}

// trimAPIPrefix removes the JetStream API prefix from a subject. A server maps its own domain's prefix before it checks
// permissions, so a violation may name another prefix than the request did.
func (c *Conn) trimAPIPrefix(s string) string {
	if rest, ok := strings.CutPrefix(s, c.apiPrefix); ok && c.apiPrefix != "" {
		return rest
	}
	return s[len(apiPrefixRe.FindString(s)):]
}

// wait is the context that Await returns.
type wait struct {
	context.Context
	parent   context.Context
	cancel   context.CancelCauseFunc
	inbox    string
	patterns []string
}

// Err returns ErrDenied after a denial. context.Canceled would read as an interrupt by the user.
func (w *wait) Err() error {
	err := w.Context.Err()
	if err != nil && errors.Is(context.Cause(w.Context), ErrDenied) {
		return ErrDenied
	}
	return err
}

// Value skips the embedded context. Otherwise package context would attach derived contexts directly to it, and they
// would end with context.Canceled instead of the result of Err.
func (w *wait) Value(key any) any { return w.parent.Value(key) }
