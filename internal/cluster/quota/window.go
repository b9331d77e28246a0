package quota

import "time"

// Servers learn of each other's writes only through a periodic count of the account's usage, so each server could use
// up all the quota that was free at its last count. To prevent this, each server has a window: a limit on the bytes
// that it has accepted and that its last count may not include. When the window is full, further commands wait in order
// for the next count. They are not refused, because the account may still have quota left.
//
// A server's view of the usage therefore misses at most one window for each other server. An account exceeds its limit
// by less than 1/windowShare of that limit, or by one command per other server if that is more.
const (
	windowShare  = 8
	heldBytesMax = 64 << 20
	heldOverhead = 256 // bytes of memory per held command, beyond its encoding

	// stallMax is how long the queue of held commands may go without progress before they are let through anyway.
	// Writes to a stream without a quorum stay in flight and can use up all the bytes that this server may accept (its
	// window), but they must not block the account's other streams.
	stallMax = 2 * time.Second
)

// writeTotals holds running byte totals of the writes that this server has accepted under one of the account's limits.
type writeTotals struct {
	entered   int64
	completed int64
	counted   int64 // the value of completed when the last reported usage count began
}

// backlog is the queue of an account's held commands.
type backlog struct {
	commands  []heldCommand
	bytes     int
	releasing bool      // a goroutine is running commands, and new ones must not overtake them
	moved     time.Time // when the queue last began or advanced
}

type heldCommand struct {
	write Write
	bytes int
	run   func(Pass)
}

// Pass is a command's share of the bytes that this server may accept between two measurements of the account's usage;
// see Enter. It must be released with Done or Cancel.
type Pass struct {
	account     *Account
	totals      *writeTotals
	bytes, size int64
}

// SetServers sets the number of servers that accept writes for the account. If there is only one, it sees all writes,
// so Enter never makes a write wait.
func (a *Account) SetServers(n int) { a.servers.Store(int64(n)) }

// Paced reports whether commands must pass Enter before they are proposed, to keep several servers from exceeding the
// account's limit together, or because the usage has not been counted yet.
func (a *Account) Paced() bool {
	return a.Limited() && a.servers.Load() > 1 || a.Holding() || a.uncounted.Load()
}

// Holding reports whether any commands are waiting for the next measurement of the account's usage; see Hold.
func (a *Account) Holding() bool { return a.holding.Load() }

// Enter adds a write to the bytes that this server has accepted since it last measured the account's usage. If those
// bytes are at their limit (the window), ok is false and the caller must queue the command with Hold.
func (a *Account) Enter(w Write) (p Pass, ok bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	// The server's start may depend on commands that store nothing, so they overtake the waiting writes.
	if a.Holding() && !(a.starting && w.Bytes == 0) {
		return p, false
	}
	return a.enter(w, false)
}

func (a *Account) enter(w Write, force bool) (Pass, bool) {
	pool, copies, limit := a.poolOf(w)
	servers := a.servers.Load()
	p := Pass{account: a, totals: &pool.totals}
	if w.Bytes > 0 && a.uncounted.Load() && (a.starting || !force) {
		return Pass{}, false
	}
	if limit < 0 || servers <= 1 || w.Bytes == 0 {
		return p, true
	}
	p.bytes, p.size = copies*w.Bytes, limit/(windowShare*servers)
	if used := p.totals.entered - p.totals.counted; used > 0 && used+p.bytes > p.size && !force {
		return Pass{}, false
	}
	p.totals.entered += p.bytes
	return p, true
}

// Hold queues a command that Enter did not accept, and reports whether the queue had room. bytes is the memory that the
// command uses. Release later calls run, in queue order.
func (a *Account) Hold(w Write, bytes int, run func(Pass)) bool {
	a.mu.Lock()
	defer a.mu.Unlock()
	b := &a.backlog
	if b.bytes >= heldBytesMax {
		return false
	}
	if !a.holding.Swap(true) {
		b.moved = time.Now()
		a.Invalidate()
	}
	bytes += heldOverhead
	b.commands, b.bytes = append(b.commands, heldCommand{w, bytes, run}), b.bytes+bytes
	return true
}

// Release runs the commands that Hold has queued, until the next one would exceed the limit that Enter enforces. If the
// queue has not advanced for stallMax, it runs all of them. It is called periodically, and after each measurement of
// the account's usage.
func (a *Account) Release() {
	a.mu.Lock()
	defer a.mu.Unlock()
	b := &a.backlog
	if b.releasing || len(b.commands) == 0 {
		return
	}
	b.releasing = true
	overdue := 0
	if time.Since(b.moved) >= stallMax {
		overdue = len(b.commands)
	}
	for ; len(b.commands) > 0; overdue-- {
		next := b.commands[0]
		p, ok := a.enter(next.write, overdue > 0)
		if !ok {
			break
		}
		b.commands[0] = heldCommand{}
		b.commands, b.bytes, b.moved = b.commands[1:], b.bytes-next.bytes, time.Now()
		a.mu.Unlock()
		next.run(p)
		a.mu.Lock()
	}
	b.releasing = false
	if len(b.commands) == 0 {
		b.commands = nil
		a.holding.Store(false)
	}
}

// Done records that the command has completed. Its bytes stay reserved until the next measurement of the account's
// usage.
func (p Pass) Done() {
	if p.bytes == 0 {
		return
	}
	a, w := p.account, p.totals
	a.mu.Lock()
	defer a.mu.Unlock()
	w.completed += p.bytes
	if a.Holding() || w.completed-w.counted > p.size/2 {
		a.Invalidate()
	}
}

// Cancel frees the reservation of a command that was not proposed.
func (p Pass) Cancel() {
	p.account.mu.Lock()
	defer p.account.mu.Unlock()
	p.totals.entered -= p.bytes
}
