package broker

import (
	"maps"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const (
	// unreadFree is the unread output that each connection has outside its account's budget. Most connections never
	// have more, so they do not touch the shared counter.
	unreadFree = 1 << 20

	// unreadBudgetFactor is the size of an account's budget, as a multiple of the limit of one connection.
	unreadBudgetFactor = 4

	// A connection is stalled if its socket has taken less than unreadProgress bytes in unreadStall.
	unreadProgress = 256 << 10
	unreadStall    = 500 * time.Millisecond

	unreadCheckEvery = 25 * time.Millisecond
)

// unreadBudget bounds the output that waits for the connections of an account with a storage quota. It counts in every
// account, so that a quota applies as soon as it is configured.
//
// The connection that exceeds the budget may be a fast reader, and a backlog that has just formed does not show whether
// its client reads. So a timer enforces the budget, and closes only stalled connections.
type unreadBudget struct {
	bytes    atomic.Int64
	checking atomic.Bool // a call of Account.checkUnread is scheduled or running

	mu      sync.Mutex // taken after outbox.mu
	clients map[*Client]struct{}
}

// unreadCharge is one connection's part of an unreadBudget. It is guarded by outbox.mu.
type unreadCharge struct {
	account  *Account // nil if bytes is 0
	bytes    int
	progress time.Time // when the charge began, or written last reached unreadProgress
	written  int       // since then
}

// countUnread updates the account's budget after the outbox has changed. written is the number of bytes that the socket
// has just accepted. c.out.mu is held.
func (c *Client) countUnread(written int) {
	if c.out.bytes > unreadFree || c.out.charge.bytes > 0 {
		c.chargeUnread(written)
	}
}

func (c *Client) chargeUnread(written int) {
	o, a := &c.out, c.Account()
	charge, bytes := &o.charge, o.bytes-unreadFree
	none := bytes <= 0 || o.dead || a == nil
	if old := charge.account; old != nil && (none || old != a) {
		old.unread.bytes.Add(-int64(charge.bytes))
		old.unread.mu.Lock()
		delete(old.unread.clients, c)
		old.unread.mu.Unlock()
		*charge = unreadCharge{}
	}
	if none {
		return
	}
	if charge.account == nil {
		a.unread.mu.Lock()
		if a.unread.clients == nil {
			a.unread.clients = make(map[*Client]struct{})
		}
		a.unread.clients[c] = struct{}{}
		a.unread.mu.Unlock()
		charge.account, charge.progress = a, time.Now()
	} else if charge.written += written; charge.written >= unreadProgress {
		charge.progress, charge.written = time.Now(), 0
	}
	a.unread.bytes.Add(int64(bytes - charge.bytes))
	charge.bytes = bytes
	a.watchUnread(o.limit)
}

func (u *unreadBudget) exceeded(pendingMax int) bool {
	return u.bytes.Load()/unreadBudgetFactor > int64(pendingMax)
}

func (a *Account) hasQuota() bool {
	return a != nil && a.broker.HasQuota != nil && a.broker.HasQuota(a.name)
}

// watchUnread schedules a check if the budget is exceeded. pendingMax is the limit of one connection.
func (a *Account) watchUnread(pendingMax int) {
	if u := &a.unread; u.exceeded(pendingMax) && !u.checking.Load() && u.checking.CompareAndSwap(false, true) {
		time.AfterFunc(unreadCheckEvery, func() { a.checkUnread(pendingMax) })
	}
}

// checkUnread closes stalled connections, the longest stalled first, until the account is within its budget.
func (a *Account) checkUnread(pendingMax int) {
	if a.hasQuota() {
		for _, s := range a.unread.stalled() {
			if !a.unread.exceeded(pendingMax) {
				break
			}
			s.close(a, pendingMax)
		}
	}
	a.unread.checking.Store(false)
	a.watchUnread(pendingMax)
}

type stalledClient struct {
	client *Client
	since  time.Time
}

// stalled returns the stalled connections, the longest stalled first.
func (u *unreadBudget) stalled() (list []stalledClient) {
	u.mu.Lock()
	clients := slices.Collect(maps.Keys(u.clients)) // order: sorted below
	u.mu.Unlock()
	for _, c := range clients {
		c.out.mu.Lock()
		charge := c.out.charge
		c.out.mu.Unlock()
		if charge.bytes > 0 && time.Since(charge.progress) >= unreadStall {
			list = append(list, stalledClient{c, charge.progress})
		}
	}
	slices.SortFunc(list, func(a, b stalledClient) int { return a.since.Compare(b.since) })
	return list
}

// close ends the connection as a slow consumer, unless it has made progress or ended in the meantime.
func (s stalledClient) close(a *Account, pendingMax int) {
	c, o := s.client, &s.client.out
	o.mu.Lock()
	unread, stalled := o.bytes, o.charge.account == a && o.charge.progress.Equal(s.since)
	if stalled {
		c.drop()
		c.conn.Abort(true, nil)
	}
	o.mu.Unlock()
	if log := a.broker.Logger; stalled && log != nil {
		log.Warn("Closed a slow consumer because its account has too much unread data",
			"account", a.name, "cid", c.id, "user", c.User(), "name", c.Traits().Name, "unread", unread,
			"stalled", time.Since(s.since).Round(time.Millisecond), "budget", unreadBudgetFactor*int64(pendingMax), "setting", "max_pending")
	}
}

// writeWithProgress writes p. In an account with a quota it writes in pieces, so that a client that is reading a large
// message does not appear stalled. The caller counts the last piece, whose size is returned. c.out.mu is not held.
func (c *Client) writeWithProgress(p []byte, write func([]byte) error) (last int, err error) {
	if len(p) > unreadProgress && c.Account().hasQuota() {
		for ; len(p) > unreadProgress; p = p[unreadProgress:] {
			if err := write(p[:unreadProgress]); err != nil {
				return 0, err
			}
			c.out.mu.Lock()
			c.countUnread(unreadProgress)
			c.out.mu.Unlock()
		}
	}
	return len(p), write(p)
}
