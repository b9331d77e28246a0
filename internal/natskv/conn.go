package natskv

import (
	"context"
	"errors"
	"regexp"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/subject"
)

// ErrDenied matches the error of a wait for a reply that cannot arrive because of a permission violation.
var ErrDenied = errors.New("the server denied the request")

// denial is the error of a denied wait. As the error of a context, it is also a timeout that comes early.
type denial struct {
	violation error
	subject   string // of the refused publication or subscription
}

func (d *denial) Error() string { return d.violation.Error() }

func (d *denial) Unwrap() []error { return []error{ErrDenied, d.violation, context.DeadlineExceeded} }

// The pause between two checks of the connection's last error doubles from pollMin to pollMax.
const pollMin, pollMax = 25 * time.Millisecond, 250 * time.Millisecond

// replyGrace is how long a quick request still waits after a reconnect. Its reply may come through the new server, but
// is usually lost.
const replyGrace = time.Second

// SharedInbox stands for the subscription on which nats.go receives the replies to all Request calls.
const SharedInbox = ""

// Conn is a connection whose requests fail as soon as the server denies them.
//
// The server never replies to a denied request. It reports the violation separately and names only the subject. Conn
// therefore records the subjects that each wait depends on, and a violation ends only the waits that it concerns.
//
// The error handler belongs to the connection's owner, so each wait polls the connection's last error. That can miss a
// violation that another one follows closely, and the wait then times out. An owner avoids this by calling Deny.
type Conn struct {
	*nats.Conn
	Movable bool // a failover may reconnect it; see API.Attempt

	apiPrefix  string
	extensions sync.Map                  // from a kind of request to the count of reconnects when it was last answered
	committed  atomic.Pointer[time.Time] // when a leader last confirmed a write or a lease request
	served     atomic.Bool               // a request has had a result other than an outage; see reroute
	cutOff     atomic.Bool               // the last API reply came from a server without the majority

	mu struct {
		sync.Mutex
		waits map[*wait]struct{}
		// sharedDenied is set if the server denied SharedInbox. nats.go subscribes to it once per connection, so later
		// requests cause no further violation.
		sharedDenied error
		reconnects   uint64 // of the connection, when sharedDenied was set
		handled      error  // the last violation passed to Deny
	}
}

// Await returns a context that ends with ErrDenied if the server denies the subscription to inbox, or a publish that
// matches one of the patterns. A pattern may omit the JetStream API prefix. Call Await before subscribing and
// publishing, and cancel the context when the wait is over.
func (c *Conn) Await(ctx context.Context, inbox string, patterns ...string) (context.Context, context.CancelFunc) {
	w := c.await(ctx, inbox, patterns)
	return w, w.end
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

// awaitQuick returns a wait that also ends soon after a reconnect.
func (c *Conn) awaitQuick(ctx context.Context, inbox, subject string) *wait {
	w := c.await(ctx, inbox, []string{subject})
	if c.IsConnected() && c.Stats().Reconnects == w.reconnects { // Otherwise the request goes to the next server.
		w.quick.Store(true)
	}
	return w
}

// Request is RequestWithContext with a timeout.
func (c *Conn) Request(subject string, data []byte, timeout time.Duration) (*nats.Msg, error) {
	ctx, cancel := context.WithTimeout(context.Background(), timeout)
	defer cancel()
	return c.RequestWithContext(ctx, subject, data)
}

func (c *Conn) await(ctx context.Context, inbox string, patterns []string) *wait {
	w := &wait{conn: c, parent: ctx, inbox: inbox, patterns: patterns, earlier: c.LastError(), pause: pollMin}
	w.Context, w.cancel = context.WithCancelCause(ctx)
	c.Deny(w.earlier) // The new request may overwrite it before the other waits poll.
	w.reconnects = c.Stats().Reconnects
	c.mu.Lock()
	defer c.mu.Unlock()
	if inbox == SharedInbox && c.mu.sharedDenied != nil && c.mu.reconnects == w.reconnects {
		w.cancel(c.mu.sharedDenied)
	}
	if c.mu.waits == nil {
		c.mu.waits = make(map[*wait]struct{})
	}
	c.mu.waits[w] = struct{}{}
	w.timer = time.AfterFunc(w.pause, w.poll)
	return w
}

var (
	violationRe = regexp.MustCompile(`Violation for (Publish|Subscription) to "(\S+)"`)
	apiPrefixRe = regexp.MustCompile(`^\$JS\.([^.]+\.)?API\.`)
)

// Deny ends the waits that a permission violation concerns. It ignores other errors.
//
// nats.go allocates a new error for each violation, so identity tells a repeated report from a repeated violation.
func (c *Conn) Deny(violation error) {
	if !errors.Is(violation, nats.ErrPermissionViolation) {
		return
	}
	reply, reconnects := c.NewRespInbox(), c.Stats().Reconnects
	c.mu.Lock()
	defer c.mu.Unlock()
	if violation == c.mu.handled {
		return
	}
	c.mu.handled = violation
	match := violationRe.FindStringSubmatch(violation.Error())
	if match == nil {
		return
	}
	publish, denied, cause := match[1] == "Publish", match[2], &denial{violation, match[2]}
	if publish {
		denied = c.trimAPIPrefix(denied)
	} else if denied == reply[:strings.LastIndexByte(reply, '.')]+".*" {
		denied, c.mu.sharedDenied, c.mu.reconnects = SharedInbox, cause, reconnects
	}
	matches := func(pattern string) bool {
		pattern = c.trimAPIPrefix(pattern)
		// The wildcards in an extension request are part of its subject.
		return pattern == denied || !strings.HasPrefix(pattern, "CLEAT.") && subject.Match(pattern, denied)
	}
	for w := range c.mu.waits { // order: the waits are independent
		if publish && violation != w.earlier && slices.ContainsFunc(w.patterns, matches) || !publish && w.inbox == denied {
			w.cancel(cause)
		}
	}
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
	conn     *Conn
	earlier  error // the connection's last error before the request, which cannot be its answer

	reconnects uint64      // of the connection, before the request
	quick      atomic.Bool // see awaitQuick

	timer *time.Timer // guarded by conn.mu, like pause
	pause time.Duration
}

func (w *wait) poll() {
	if w.conn.Stats().Reconnects != w.reconnects && w.quick.Swap(false) {
		time.AfterFunc(replyGrace, func() { w.cancel(nats.ErrDisconnected) })
	}
	w.conn.Deny(w.conn.LastError())
	w.conn.mu.Lock()
	defer w.conn.mu.Unlock()
	if w.Context.Err() == nil {
		w.pause = min(2*w.pause, pollMax)
		w.timer.Reset(w.pause)
	}
}

// denied returns the wait's denial if the connection has received it by now, and otherwise nil.
func (w *wait) denied() error {
	w.conn.Deny(w.conn.LastError())
	if err := w.Err(); errors.Is(err, ErrDenied) {
		return err
	}
	return nil
}

func (w *wait) end() {
	w.cancel(nil)
	w.conn.mu.Lock()
	defer w.conn.mu.Unlock()
	w.timer.Stop()
	delete(w.conn.mu.waits, w)
}

// Err returns the denial or the disconnect that ended the wait. context.Canceled would read as an interrupt by the user.
func (w *wait) Err() error {
	err := w.Context.Err()
	if cause := context.Cause(w.Context); err != nil && (errors.Is(cause, ErrDenied) || cause == nats.ErrDisconnected) {
		return cause
	}
	return err
}

// Value skips the embedded context. Otherwise package context would attach derived contexts directly to it, and they
// would end with context.Canceled instead of the result of Err.
func (w *wait) Value(key any) any { return w.parent.Value(key) }
