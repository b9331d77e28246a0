package jetstream

import (
	"context"
	"encoding/json"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/internal/tenant"
)

const (
	// grantSubject asks another server whether an account has JetStream there.
	grantSubject = "CLEAT.ACCOUNT.GRANT"

	// grantsEvery is how often the other servers are asked about an account that lacks JetStream on this server.
	grantsEvery = time.Second

	// changeWait is how long a start, a reload or a JWT update waits for its accounts. The work continues afterwards.
	changeWait = 2 * forward.GatherTimeout
)

// grant is the reply to grantSubject. It reports only the server's own AccountStatus, so two servers cannot keep an
// account enabled by quoting each other.
type grant struct {
	Enabled bool        `json:"enabled"`
	Issued  int64       `json:"issued,omitempty"`
	Limits  quota.Tiers `json:"limits,omitempty"`
}

// enablement suspends the streams of accounts that have no JetStream. A suspended stream keeps its data and its replicas,
// but this server proposes no messages for it, and does not listen for its puts and direct gets.
//
// Servers can disagree about an account, during a rolling configuration change or while one of them lacks the JWT. A
// server therefore asks the others before it suspends an account, and adopts the quota of one that has it enabled. The
// decision is local and precedes the proposal, so replicas never depend on it.
type enablement struct {
	svc    *Service
	early  chan struct{}
	ctx    context.Context
	cancel context.CancelFunc
	group  sync.WaitGroup

	mu      sync.Mutex
	slot    tenant.Slot[*enabledAccount] // only for accounts that have had a stream
	rounds  uint64                       // counts the queries to the other servers, across all accounts
	started bool
}

// enabledAccount is the state of one account. The mutex of enablement guards it.
type enabledAccount struct {
	quota    *quota.Account
	own      bool        // JetStream was enabled for it on this server at the last check
	limits   quota.Tiers // its quota from this server or from a peer; nil while it is suspended
	answered uint64      // replies to queries up to this round are obsolete
}

func newEnablement(s *Service) *enablement {
	e := &enablement{svc: s, early: make(chan struct{}, 1)}
	e.ctx, e.cancel = context.WithCancel(context.Background())
	e.slot.New = func(*tenant.Account) *enabledAccount { return new(enabledAccount) }
	return e
}

// tracked returns the state of an account, or nil if it has had no stream. e.mu is held.
func (e *enablement) tracked(name string) *enabledAccount {
	a, _ := e.slot.Peek(e.svc.tenants.Lookup(name))
	return a
}

// AccountChanged applies a change of an account's JWT.
func (s *Service) AccountChanged(name string) {
	e := s.enablement
	if changed, _ := e.checkOwn(name); changed {
		e.forEach([]string{name}, e.notify)
	}
	e.wake()
}

// AccountsChanged applies a configuration reload. It waits for the JWTs that this server lacks, and then for the answers
// of the other servers.
func (s *Service) AccountsChanged() {
	e := s.enablement
	unresolved := slices.DeleteFunc(e.names(true), func(name string) bool { return !s.status(name).Unresolved })
	e.forEach(unresolved, func(name string, done func()) {
		e.spawn(func() { s.opts.Account(name) }, done)
	})
	e.forEach(e.names(true), e.check)
}

// track registers the account of a stream that is about to be served. If the account has no JetStream on this server, its
// writes fail as temporarily unavailable until the first check.
func (e *enablement) track(t *tenant.Account, q *quota.Account) {
	e.mu.Lock()
	defer e.mu.Unlock()
	a := e.slot.Of(t)
	if a.quota != nil {
		return
	}
	a.answered = e.rounds // Earlier queries were about a released account with the same name.
	a.quota, a.own = q, e.svc.status(t.Name).Enabled
	if a.own {
		a.limits = e.svc.quotas.ownLimits(t.Name)
		return
	}
	q.Suspend(api.ErrUnavailable)
	e.wake()
}

// adopted returns the quota of an account that has no JetStream on this server but is not suspended, or else nil.
func (e *enablement) adopted(name string) quota.Tiers {
	if e.svc.status(name).Enabled {
		return nil
	}
	e.mu.Lock()
	defer e.mu.Unlock()
	if a := e.tracked(name); a != nil {
		return a.limits
	}
	return nil
}

func (e *enablement) start() {
	e.mu.Lock()
	defer e.mu.Unlock()
	e.started = true
	if e.svc.opts.Status != nil && e.ctx.Err() == nil {
		e.group.Go(e.run)
	}
}

func (e *enablement) close() {
	e.mu.Lock()
	e.cancel()
	e.mu.Unlock()
	e.group.Wait()
}

func (e *enablement) wake() { loop.Wake(e.early) }

func (e *enablement) run() {
	for range loop.Every(e.ctx, grantsEvery, e.early) {
		for _, t := range e.svc.tenants.All() {
			if !e.svc.status(t.Name).Enabled {
				e.svc.tenants.Release(t) // This has no effect while the account has a stream, which may be resumed later.
			}
		}
		for _, name := range e.names(false) {
			e.check(name, func() {})
		}
	}
}

// names returns the accounts that have no JetStream on this server, or all accounts.
func (e *enablement) names(all bool) (names []string) {
	e.mu.Lock()
	defer e.mu.Unlock()
	for name, a := range e.slot.All(e.svc.tenants) { // order: each is independent
		if all || !a.own {
			names = append(names, name)
		}
	}
	return names
}

// check brings an account up to date, and calls done when its streams have followed. It does not block.
func (e *enablement) check(name string, done func()) {
	changed, round := e.checkOwn(name)
	finish := func(changed bool) {
		if changed {
			e.notify(name, done)
		} else {
			done()
		}
	}
	if round == 0 {
		finish(changed)
		return
	}
	if changed {
		e.notify(name, func() {})
	}
	answered := func(replies []forward.Outcome) { finish(e.adopt(name, round, replies)) }
	if e.svc.remote == nil {
		answered(nil)
		return
	}
	e.svc.remote.Gather(e.svc.cluster.PeerIDs(), name, apiPrefix+grantSubject, nil, answered)
}

// checkOwn applies this server's own status of an account. It reports whether the account was suspended or resumed. If
// the other servers have to be asked, it also returns the number of that round.
func (e *enablement) checkOwn(name string) (changed bool, round uint64) {
	e.mu.Lock()
	a, started := e.tracked(name), e.started
	e.mu.Unlock()
	if a == nil {
		return false, 0
	}
	if e.svc.status(name).Enabled && e.svc.quotas.of(name).Limited() && started && a.quota.Suspended() != nil {
		e.svc.quotas.count(name, a.quota) // The first write must not find the account empty.
	}

	e.mu.Lock()
	defer e.mu.Unlock()
	status, was := e.svc.status(name), a.own
	a.own = status.Enabled
	if a.own {
		a.answered = e.rounds // Outstanding answers are obsolete.
		return a.set(e.svc.quotas.ownLimits(name)), 0
	}
	if was && status.Issued != 0 { // A new JWT reaches all servers, so there is no reason to wait for them.
		changed = a.set(nil)
	}
	if !started {
		return changed, 0
	}
	e.rounds++
	return changed, e.rounds
}

// adopt applies the other servers' replies, and reports whether the account was suspended or resumed. A server that has
// a JWT accepts only the grant of a newer one.
func (e *enablement) adopt(name string, round uint64, replies []forward.Outcome) (changed bool) {
	e.mu.Lock()
	defer e.mu.Unlock()
	a, status := e.tracked(name), e.svc.status(name)
	if a == nil || round <= a.answered || status.Enabled {
		return false
	}
	a.answered = round
	var best grant
	var from uint64
	for _, o := range replies {
		var g grant
		if json.Unmarshal(o.Body, &g) != nil || !g.Enabled || status.Issued != 0 && g.Issued <= status.Issued {
			continue
		}
		if !best.Enabled || g.Issued > best.Issued || g.Issued == best.Issued && o.From < from {
			best, from = g, o.From
		}
	}
	return a.set(best.Limits)
}

// set gives the account a quota, or suspends it if limits is nil. It reports whether the account was suspended or resumed.
func (a *enabledAccount) set(limits quota.Tiers) (changed bool) {
	why := api.ErrNotEnabledForAccount
	a.limits = limits
	if limits != nil {
		a.quota.SetLimits(limits)
		why = nil
	}
	if changed = a.quota.Suspended() != why; changed {
		a.quota.Suspend(why)
		a.quota.Invalidate()
	}
	return changed
}

// notify makes the streams of an account follow its suspension or resumption, and then calls done. It uses another
// goroutine, because the caller may be working for one of those streams.
func (e *enablement) notify(name string, done func()) {
	e.spawn(func() {
		for _, h := range e.svc.hostedOf(name) {
			h.updated()
		}
	}, done)
}

// spawn runs work on a new goroutine, unless the service is closed, and then calls done.
func (e *enablement) spawn(work, done func()) {
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.ctx.Err() != nil {
		done()
		return
	}
	e.group.Go(func() {
		defer done()
		work()
	})
}

// forEach starts an operation for each account, and waits at most changeWait for all of them to call done.
func (e *enablement) forEach(names []string, start func(name string, done func())) {
	finished := make(chan struct{}, len(names))
	for _, name := range names {
		start(name, func() { finished <- struct{}{} })
	}
	late := time.NewTimer(changeWait)
	defer late.Stop()
	for range names {
		select {
		case <-finished:
		case <-late.C:
			return
		case <-e.ctx.Done():
			return
		}
	}
}
