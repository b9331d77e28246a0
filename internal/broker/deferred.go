package broker

import (
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	// deferredOverhead is the memory of a deferred request beyond its own bytes.
	deferredOverhead = 1 << 10

	// A connection with fewer than deferredFew deferred replies may add one when others are refused.
	deferredFew = 4

	// deferredPauseAt is the number of deferred replies at which a client's further requests stay in its socket.
	// deferredPauseEarlyAt applies once a quarter of the share for requests is used, because at half of it they are refused.
	deferredPauseAt, deferredPauseEarlyAt = 256, 16

	// relayedWaitMax bounds the wait of a reply whose requester is unknown here, because its permissions can change.
	relayedWaitMax = 5 * time.Second

	// retryWaitMax is how long the next reply waits for one that is being produced again.
	retryWaitMax = time.Second
)

// DeferredReplies are the replies that wait for one connection or route, oldest first. A goroutine polls the first one
// while there are any. The zero value is ready.
type DeferredReplies struct {
	count atomic.Int32

	mu   sync.Mutex
	all  []*deferredReply
	wake chan struct{} // nil unless the goroutine runs
}

type deferredReply struct {
	Request
	account *Account
	claim   *Claim
	rights  *auth.Permissions // of Request.From, when it was deferred
	expires time.Time         // zero if the requester is the recipient
}

// Request is a read whose reply was declined.
type Request struct {
	From  *Client // nil if another server has forwarded it
	Reply string
	Bytes int // that it holds

	// Retry runs the read again, and calls done when it has replied or is deferred again. Refuse answers that the client
	// must repeat it. One of the two is called once, on another goroutine, and must not block.
	Retry  func(done func())
	Refuse func()
}

// Defer retries a request once Renew succeeds, in order with the recipient's other deferred replies. Until then the caller
// must not use the claim. Defer returns false if too many requests are waiting; the caller must then refuse this one.
func (cl *Claim) Defer(a *Account, r Request) bool {
	cl.Release()
	d := &deferredReply{Request: r, account: a, claim: cl, expires: time.Now().Add(relayedWaitMax)}
	d.Bytes += deferredOverhead
	c := cl.blocker.recipient()
	if c == nil {
		return cl.blocker.remote.(CrowdedRemote).Deferred().add(d)
	}
	if c == r.From {
		d.rights, d.expires = c.Permissions(), time.Time{}
	}
	return c.deferred.add(d)
}

// defersTooMany reports whether the client must not be read until some of its deferred replies are sent.
func (c *Client) defersTooMany() bool {
	n, b := c.deferred.count.Load(), c.broker
	return n >= deferredPauseAt || (n >= deferredPauseEarlyAt && b.Requests.Free() < b.Budget.Requests/4*3)
}

func (l *DeferredReplies) add(d *deferredReply) bool {
	b := d.account.broker
	l.mu.Lock()
	defer l.mu.Unlock()
	spared := b.Budget.Requests / 2 // for the requests of other kinds
	if len(l.all) < deferredFew {
		spared /= 2
	}
	if b.Requests.Free()-int64(d.Bytes) < spared {
		return false
	}
	b.Requests.Add(int64(d.Bytes))
	l.all = append(l.all, d)
	l.count.Add(1)
	if l.wake == nil {
		l.wake = make(chan struct{}, 1)
		go l.serve(l.wake)
	}
	return true
}

// first returns the oldest reply. If there is none, the goroutine must end.
func (l *DeferredReplies) first() *deferredReply {
	l.mu.Lock()
	defer l.mu.Unlock()
	if len(l.all) == 0 {
		l.all, l.wake = nil, nil
		return nil
	}
	return l.all[0]
}

func (l *DeferredReplies) removeFirst() {
	l.mu.Lock()
	defer l.mu.Unlock()
	d := l.all[0]
	d.account.broker.Requests.Add(-int64(d.Bytes))
	l.all[0] = nil
	l.all = l.all[1:]
	l.count.Add(-1)
}

// interrupt makes the goroutine look again, because the connection has ended.
func (l *DeferredReplies) interrupt() {
	l.mu.Lock()
	defer l.mu.Unlock()
	loop.Wake(l.wake)
}

func (l *DeferredReplies) serve(wake <-chan struct{}) {
	timer := time.NewTimer(pollMin)
	defer timer.Stop()
	wait := func(d time.Duration, done <-chan struct{}) {
		timer.Reset(d)
		select {
		case <-timer.C:
		case <-wake:
		case <-done:
		}
	}
	for began := time.Now(); ; {
		switch d := l.first(); {
		case d == nil:
			return
		case d.outdated():
			l.removeFirst()
			d.Refuse()
		case d.claim.Renew(d.account, d.Reply):
			done := make(chan struct{}, 1)
			d.Retry(func() { loop.Wake(done) })
			wait(retryWaitMax, done)
			l.removeFirst()
			began = time.Now()
		default:
			wait(ClaimPoll(time.Since(began)), nil)
		}
	}
}

// ClaimPoll returns how long to wait before the next call of Claim.Renew.
func ClaimPoll(waited time.Duration) time.Duration { return min(max(waited/16, pollMin), pollStalled) }

// outdated reports whether the read is no longer wanted, or would have to be authorized again.
func (d *deferredReply) outdated() bool {
	if !d.account.Interest(d.Reply, "") {
		return true
	}
	if d.expires.IsZero() {
		return d.From.Permissions() != d.rights || d.From.Closed()
	}
	return time.Now().After(d.expires)
}
