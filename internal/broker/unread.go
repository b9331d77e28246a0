package broker

import (
	"cmp"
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

	// A connection is stalled if it has taken less than unreadProgress bytes in unreadStall.
	unreadProgress = 256 << 10
	unreadStall    = 500 * time.Millisecond

	// A connection is lagging if it has more than unreadLagBytes unread and has been charged for unreadLag. Batched gets
	// and deliveries without a lane stop at half that size. A lane can hold more, but only while the account is within three
	// quarters of its budget; see Client.full.
	unreadLagBytes = 8 << 20
	unreadLag      = 2 * time.Second

	// unreadLagFactor is the multiple of the budget beyond which lagging connections are closed too.
	unreadLagFactor = 2

	unreadCheckEvery = 25 * time.Millisecond
)

// unreadBudget bounds the output that waits for the connections of an account with a storage quota. It counts in every
// account, so that a quota applies as soon as it is configured.
//
// The connection that exceeds the budget may be a fast reader, and a backlog that has just formed does not show whether
// its client reads. So a timer enforces the budget. It closes stalled connections, and lagging ones only as a last resort.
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
	began    time.Time
	progress time.Time // when the charge began, or the connection last took unreadProgress bytes

	// Either measure proves progress. Writes are known for every connection, but a blocked one continues only in steps of
	// up to a few MiB, and with TLS it counts only after a whole message.
	written      int    // since the last progress
	acknowledged uint64 // Conn.Acknowledged at the last progress that it proved
}

// countUnread updates the server's bound and the account's budget after the outbox has changed. written is the number of
// bytes that the socket has just accepted. c.out.mu is held.
func (c *Client) countUnread(written int) {
	if o := &c.out; o.pace.held|o.counted|o.relay.held != 0 || o.blocked {
		c.countWaiting()
	}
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
		now := time.Now()
		*charge = unreadCharge{account: a, began: now, progress: now, acknowledged: c.conn.Acknowledged()}
	} else {
		charge.written += written
		if charge.written >= unreadProgress {
			charge.progress, charge.written = time.Now(), 0
		}
	}
	a.unread.bytes.Add(int64(bytes - charge.bytes))
	charge.bytes = bytes
	a.watchUnread(o.limit)
}

// exceeds reports whether the account has more than the given multiple of its budget unread.
func (u *unreadBudget) exceeds(budgets int64, pendingMax int) bool {
	return u.bytes.Load()/(budgets*unreadBudgetFactor) > int64(pendingMax)
}

func (a *Account) hasQuota() bool {
	return a != nil && a.broker.HasQuota != nil && a.broker.HasQuota(a.name)
}

// watchUnread schedules a check if the budget is exceeded. pendingMax is the limit of one connection.
func (a *Account) watchUnread(pendingMax int) {
	if u := &a.unread; u.exceeds(1, pendingMax) && !u.checking.Load() && u.checking.CompareAndSwap(false, true) {
		time.AfterFunc(unreadCheckEvery, func() { a.checkUnread(pendingMax) })
	}
}

// checkUnread closes stalled connections, the longest stalled first, until the account is within its budget. It then
// closes lagging ones, the largest backlog first, until the account is within unreadLagFactor budgets.
func (a *Account) checkUnread(pendingMax int) {
	if a.hasQuota() {
		stalled, lagging := a.unread.candidates()
		a.shed(stalled, (*unreadCharge).stalled, 1, pendingMax)
		a.shed(lagging, (*unreadCharge).lagging, unreadLagFactor, pendingMax)
	}
	a.unread.checking.Store(false)
	a.watchUnread(pendingMax)
}

func (u *unreadCharge) stalled() bool { return u.bytes > 0 && time.Since(u.progress) >= unreadStall }

func (u *unreadCharge) lagging() bool {
	return u.bytes+unreadFree > unreadLagBytes && time.Since(u.began) >= unreadLag
}

// chargedClient is a connection with a copy of its charge.
type chargedClient struct {
	client *Client
	unreadCharge
}

// candidates returns the stalled and the lagging connections, each in the order in which to close them.
func (u *unreadBudget) candidates() (stalled, lagging []chargedClient) {
	u.mu.Lock()
	clients := slices.Collect(maps.Keys(u.clients)) // order: sorted below
	u.mu.Unlock()
	for _, c := range clients {
		charged := chargedClient{c, c.sampleCharge()}
		if charged.stalled() {
			stalled = append(stalled, charged)
		}
		if charged.lagging() {
			lagging = append(lagging, charged)
		}
	}
	slices.SortFunc(stalled, func(a, b chargedClient) int { return a.progress.Compare(b.progress) })
	slices.SortFunc(lagging, func(a, b chargedClient) int { return cmp.Compare(b.bytes, a.bytes) })
	return stalled, lagging
}

// sampleCharge returns the connection's charge. Before it returns a stalled one, it credits what the peer has
// acknowledged.
func (c *Client) sampleCharge() unreadCharge {
	c.out.mu.Lock()
	defer c.out.mu.Unlock()
	charge := &c.out.charge
	if charge.stalled() {
		if now := c.conn.Acknowledged(); now >= charge.acknowledged+unreadProgress {
			charge.progress, charge.acknowledged = time.Now(), now
		}
	}
	return *charge
}

// shed closes connections as slow consumers while the account exceeds the given multiple of its budget. It skips those
// that no longer qualify.
func (a *Account) shed(list []chargedClient, qualifies func(*unreadCharge) bool, budgets int64, pendingMax int) {
	for _, candidate := range list {
		if !a.unread.exceeds(budgets, pendingMax) {
			return
		}
		c, o := candidate.client, &candidate.client.out
		o.mu.Lock()
		unread, progress, closed := o.bytes, o.charge.progress, o.charge.account == a && qualifies(&o.charge)
		if closed {
			c.drop()
			c.conn.Abort(true, nil)
		}
		o.mu.Unlock()
		if log := a.broker.Logger; closed && log != nil {
			log.Warn("Closed a slow consumer because its account has too much unread data",
				"account", a.name, "cid", c.id, "user", c.User(), "name", c.Traits().Name, "unread", unread,
				"stalled", time.Since(progress).Round(time.Millisecond), "budget", unreadBudgetFactor*int64(pendingMax), "setting", "max_pending")
		}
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
