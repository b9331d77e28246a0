package cli

import (
	"context"
	"math/rand/v2"
	"net"
	"net/url"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"golang.org/x/net/proxy"

	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/dial"
)

// An attempt to connect runs alone for dial.SilentDelay. It gets loginDelay more if its server has sent anything, because
// a second login rarely helps on a slow link, and costs a busy cluster another password hash.
const loginDelay = 500 * time.Millisecond

// connectAny connects to one of a comma-separated list of servers. nats.go tries them in turn, and waits a whole timeout
// for one that hangs. So while no attempt has ended, connectAny starts further ones, each with another server first, and
// keeps the first that succeeds. Every attempt has the whole list, which its reconnects need. Package dial races the
// addresses of a name, and the servers of a reconnect.
func connectAny(ctx context.Context, dialer proxy.ContextDialer, list string, options []nats.Option) (*nats.Conn, error) {
	opts := nats.GetDefaultOptions()
	opts.AsyncErrorCB = func(*nats.Conn, *nats.Subscription, error) {} // The default prints to standard error.
	for _, set := range options {
		if err := set(&opts); err != nil {
			return nil, err
		}
	}
	urls := serverURLs(list)
	rand.Shuffle(len(urls), func(i, j int) { urls[i], urls[j] = urls[j], urls[i] })

	ctx, abandon := context.WithCancel(ctx)
	defer abandon()
	answers := &answerLog{dialer: dialer}
	var failure error
	var slow <-chan struct{}
	started, ended := 0, make(chan *attempt)
	start := func() {
		a := &attempt{ctx: ctx, dialer: answers}
		opts.Url, opts.Servers = urls[started], slices.Concat(urls[:started], urls[started+1:])
		go a.run(opts, ended)
		started, slow = started+1, a.overdue()
	}
	start()
	for failed := 0; failed < started; {
		select {
		case <-ctx.Done():
			return nil, ctx.Err()
		case <-slow:
			if failed == 0 && started < len(urls) { // A failed attempt has tried every server.
				start()
			}
		case a := <-ended:
			if a.err == nil {
				a.keep()
				return a.conn, nil
			}
			failed++
			if failure == nil || natskv.Denied(a.err) { // A refused login explains more than another server's timeout.
				failure = a.err
			}
		}
	}
	return nil, answers.explain(ctx, failure, urls, opts)
}

// serverURLs splits a list of servers into at least one URL. The URLs may be reordered.
func serverURLs(list string) (urls []string) {
	for u := range strings.SplitSeq(list, ",") {
		u = strings.TrimSpace(u)
		if u != "" {
			urls = append(urls, u)
		}
	}
	if len(urls) == 0 {
		return []string{nats.DefaultURL}
	}
	// nats.go uses WebSocket for an address without a scheme if the first URL does.
	if scheme, _, ok := strings.Cut(urls[0], "://"); ok && (scheme == "ws" || scheme == "wss") {
		for i, u := range urls {
			if !strings.Contains(u, "://") {
				urls[i] = scheme + "://" + u
			}
		}
	}
	return urls
}

// attempt is one call of nats.Options.Connect, and the dialer of the resulting connection. Until keep is called, the end
// of ctx closes its sockets.
type attempt struct {
	ctx      context.Context
	dialer   proxy.ContextDialer
	answered atomic.Bool // a server has sent something

	conn *nats.Conn // the result of run
	err  error

	mu struct {
		sync.Mutex
		kept    bool
		release []func() bool // each detaches a socket from ctx
	}
}

// run connects, and sends the attempt to ended unless it has been abandoned. Nothing waits for an abandoned attempt,
// because its DNS lookups cannot be canceled.
func (a *attempt) run(opts nats.Options, ended chan<- *attempt) {
	opts.CustomDialer = a
	a.err = dial.Install(&opts)
	if a.err == nil {
		a.conn, a.err = opts.Connect()
	}
	select {
	case ended <- a:
	case <-a.ctx.Done():
		if a.err == nil {
			a.conn.Close()
		}
	}
}

// overdue returns a channel that receives once, when the next attempt is due.
func (a *attempt) overdue() <-chan struct{} {
	due := make(chan struct{}, 1)
	time.AfterFunc(dial.SilentDelay, func() {
		var more time.Duration
		if a.answered.Load() {
			more = loginDelay
		}
		time.AfterFunc(more, func() { due <- struct{}{} })
	})
	return due
}

// Dial implements nats.CustomDialer.
func (a *attempt) Dial(network, addr string) (net.Conn, error) {
	a.mu.Lock()
	ctx := a.ctx
	if a.mu.kept { // An interrupted command may still need to reconnect, for example to release its lock.
		ctx = context.WithoutCancel(ctx)
	}
	a.mu.Unlock()
	conn, err := a.dialer.DialContext(ctx, network, addr)
	if err != nil {
		return nil, err
	}
	a.mu.Lock()
	defer a.mu.Unlock()
	if !a.mu.kept {
		a.mu.release = append(a.mu.release, context.AfterFunc(a.ctx, func() { conn.Close() }))
	}
	return observedConn{conn, &a.answered}, nil
}

// keep lets the connection outlive ctx.
func (a *attempt) keep() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.mu.kept = true
	for _, release := range a.mu.release {
		release()
	}
	a.mu.release = nil
}

// observedConn records that it has received data.
type observedConn struct {
	net.Conn
	received *atomic.Bool
}

func (c observedConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	if n > 0 {
		c.received.Store(true)
	}
	return n, err
}

// NetConn lets package dial see the socket's send queue.
func (c observedConn) NetConn() net.Conn { return c.Conn }

// newDialer returns a dialer that connects through the SOCKS proxy, or directly if socks is empty.
func newDialer(socks string, timeout time.Duration) (proxy.ContextDialer, error) {
	direct := &net.Dialer{Timeout: timeout}
	if socks == "" {
		return direct, nil
	}
	u, err := url.Parse(socks)
	if err != nil {
		return nil, Usagef("invalid --socks-proxy %q", config.RedactURL(socks))
	}
	p, err := proxy.FromURL(u, direct)
	if err != nil {
		return nil, Usagef("invalid --socks-proxy %q: %v", config.RedactURL(socks), err)
	}
	through, ok := p.(proxy.ContextDialer)
	if !ok {
		return nil, Usagef("--socks-proxy %q cannot be used", config.RedactURL(socks))
	}
	return through, nil
}
