package quota

import "time"

// An account's usage is unknown until it has been counted, and a count is too low while the server is still opening its
// streams. Writes wait in the backlog until there is a valid count; see Enter.

// AwaitCounts makes writes wait for a count whenever the account gets its first limit. The caller must run counts, and
// must call AwaitCounts before SetLimits.
func (a *Account) AwaitCounts() {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.awaitsCounts = true
}

// Starting makes writes wait until Started, if the account has a limit. If serverLimited is set, they wait in any case,
// because the server's own usage is not known either.
func (a *Account) Starting(serverLimited bool) {
	a.mu.Lock()
	defer a.mu.Unlock()
	a.starting, a.serverLimited = true, serverLimited
	a.requireCount()
}

// Started reports that the server has opened its streams, so the next count is valid.
func (a *Account) Started() {
	defer a.Release()
	a.mu.Lock()
	defer a.mu.Unlock()
	if a.starting {
		a.starting, a.backlog.moved = false, time.Now()
		a.requireCount()
	}
}

// requireCount disregards the counts that have begun so far. a.mu is held.
func (a *Account) requireCount() {
	a.validAfter = a.begun
	a.uncounted.Store(a.awaitsCounts && a.Limited() || a.starting && a.serverLimited)
	a.Invalidate()
}

// Close runs the commands that are waiting, because no further count will release them.
func (a *Account) Close() {
	defer a.Release()
	a.SetServers(1)
	a.mu.Lock()
	defer a.mu.Unlock()
	a.starting, a.awaitsCounts = false, false
	a.uncounted.Store(false)
}
