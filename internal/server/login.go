package server

import (
	"cmp"
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/sys/rawio"
)

// authenticator returns the rules of the port on which the connection arrived.
func (c *conn) authenticator() *auth.Authenticator { return c.opts.Auth.For(c.listener) }

// authenticate checks the credentials in CONNECT and binds the client to its account.
func (c *conn) authenticate() bool {
	o := &c.connect
	if !c.authenticator().Required() && (o.Account != "" || o.NewAccount) {
		c.fail(errAuthorization, AuthenticationViolation)
		return false
	}
	r := &auth.Request{
		User: o.User, Pass: o.Pass, Token: o.Token, NKey: o.NKey, Sig: o.Sig, JWT: o.JWT, Nonce: c.nonce, TLS: c.tlsState(),
		Name: o.Name, Lang: o.Lang, Version: o.Version, Protocol: o.Protocol, Deadline: c.limitAuth(),
		Closed: func() bool { return rawio.Closed(c.ticket.Socket()) },
	}
	o.Pass, o.Token, o.JWT = "", "", "" // The connection does not keep secrets.
	traits := broker.Traits{
		Name: o.Name, Lang: o.Lang, Version: o.Version, Echo: o.Echo,
		Headers: c.headers(), NoResponders: o.NoResponders && c.headers(), Charsets: charsetsOf(o.Lang, o.Version),
	}
	c.ticket.AwaitVerdict(r.Deadline)
	if !c.login(r, traits) {
		return false
	}
	c.tell(true)
	if c.turnedAway() {
		c.refuseExcluded()
		return false
	}
	return true
}

// login replaces the connection's session with a new one.
func (c *conn) login(r *auth.Request, traits broker.Traits) bool {
	r.Type, r.Listener, r.Remote, r.Conn = c.kind, c.listener, c.remote.Addr(), c.id
	c.session.Close()
	c.mu.Lock()
	c.mu.traits = traits
	c.mu.Unlock()
	session, id, err := c.srv.sessions.Open(r, c)
	c.session = session
	c.mu.Lock()
	c.mu.session = session
	c.mu.Unlock()
	switch {
	case errors.Is(err, auth.ErrTooManyConnections):
		c.mu.Lock()
		c.mu.identity = id // The log entry names the user.
		c.mu.Unlock()
		c.Evict(err)
		return false
	case err != nil:
		c.loginFailed(id.Account, err)
		return false
	}
	c.timers.endAt(time.Time{}, nil)
	c.authed = !c.ending.Load() // The timeout may have fired while a callout service was deciding.
	if c.authed {
		c.ticket.Release()
	}
	return c.authed
}

// limitAuth starts the authentication timeout and returns its deadline. It is called twice: once to wait for CONNECT,
// and once to wait for the credentials to be checked.
func (c *conn) limitAuth() time.Time {
	at := time.Now().Add(cmp.Or(c.authenticator().Timeout(), c.opts.AuthTimeout))
	if !c.authed {
		c.timers.endAt(at, func() { c.fail(errAuthTimeout, AuthenticationTimeout) })
	}
	return at
}

// loginFailed closes a connection that did not authenticate.
func (c *conn) loginFailed(account string, err error) {
	o := &c.connect
	user := cmp.Or(o.NKey, o.User)
	c.srv.log().Warn("Authentication failed", "client", c.String(), "user", user, "error", err)
	if errors.Is(err, auth.ErrLate) {
		c.fail(errAuthTimeout, AuthenticationTimeout) // Clients keep retrying after a timeout, but not after a violation.
	} else {
		c.fail(errAuthorization, AuthenticationViolation)
	}
	if c.srv.watchErr == nil {
		return
	}
	c.srv.watchErr(account, err, func() ConnInfo {
		info := c.describe(false)
		info.Account, info.User, info.Name, info.Lang, info.Version = cmp.Or(account, auth.GlobalAccount), user, o.Name, o.Lang, o.Version
		return info
	})
}

// Authorize implements auth.Conn. It ends the subscriptions, and the watches, that the identity does not permit.
func (c *conn) Authorize(id auth.Identity) {
	if c.ending.Load() {
		return
	}
	subs := id.Limits.Subscriptions
	if limit := c.srv.options().SubscriptionsMax; limit > 0 && (subs == 0 || limit < subs) {
		subs = limit
	}
	c.mu.Lock()
	c.mu.identity = id
	traits := c.mu.traits
	c.mu.Unlock()
	who := broker.Identity{User: id.User, Claimed: id.Claimed, Permissions: id.Permissions, Former: id.Former, SubsMax: subs}
	before := c.client.Permissions()
	ended := c.client.Bind(c.srv.broker.Account(id.Account), who, traits)
	for _, s := range ended {
		c.client.SendErr(nil, broker.DeniedSubscription(s.Subject(), s.Queue()).Error())
		c.refused("Subscription Violation - Subject", s.Subject(), s.Queue())
	}
	if len(ended) > 0 {
		c.client.Flush()
	}
	c.endDeniedWatch()
	if !c.relayed && c.client.LostWatches(before) { // Clients create their watchers again after a reconnect.
		c.leave(PermissionsNarrowed)
	}
	c.ownPayload.Store(int64(id.Limits.Payload))
	if subs != 0 && c.client.NumSubscriptions() > max(subs, 0) {
		c.fail(broker.ErrTooManySubs, MaxSubscriptionsExceeded) // The limit was lowered.
	}
}

// Evict implements auth.Conn.
func (c *conn) Evict(err error) {
	reason := AuthenticationViolation
	switch {
	case errors.Is(err, auth.ErrRevoked):
		reason = CredentialsRevoked
	case errors.Is(err, auth.ErrExpired), errors.Is(err, auth.ErrAccountExpired):
		reason = AuthenticationExpired
	case errors.Is(err, auth.ErrTooManyConnections):
		reason = MaxAccountConnectionsExceeded
	}
	c.fail(err, reason)
	c.evicted.Store(true)
}
