package auth

import (
	"fmt"
	"slices"
	"time"
)

// Listener identifies the port on which a connection arrived.
type Listener uint8

// The listeners of a server. The console is not listed because it uses the client port's rules, so it never accepts
// weaker credentials than that port does.
const (
	ClientListener Listener = iota
	WebSocketListener
	LeafListener
)

// ListenerOptions override the server's authentication options on one port.
type ListenerOptions struct {
	TLSMap bool // The client certificate selects the user. Each port has its own setting.

	// If any of these four is set, all four replace the server-wide settings.
	Token, Username, Password, NoAuthUser string

	// If Users or NKeys is not empty, the port admits only the users that they list.
	Users []User
	NKeys []NKey

	OpenAccount string // the account of connections if no authentication is required; "" is the global account

	Timeout time.Duration // to authenticate; zero means the caller's default
}

// ownUsers reports whether the port has its own list of users.
func (l *ListenerOptions) ownUsers() bool { return len(l.Users)+len(l.NKeys) > 0 }

// connectionTypes holds the type of the connections that each port accepts.
var connectionTypes = map[Listener]string{ClientListener: Standard, WebSocketListener: WebSocket, LeafListener: LeafNode}

// newListeners builds the authenticator of each port that has its own options.
func (a *Authenticator) newListeners() error {
	a.listeners = make(map[Listener]*Authenticator)
	for listener, l := range a.opts.Listeners { // order: a set
		if l.TLSMap && !l.ownUsers() {
			a.mappedTypes = append(a.mappedTypes, connectionTypes[listener])
		}
	}
	for listener, l := range a.opts.Listeners { // order: independent entries
		o := a.opts
		switch {
		case l.ownUsers():
			o = Options{Users: l.Users, NKeys: l.NKeys, Accounts: o.Accounts, Now: o.Now}
		case l.Token != "" || l.Username != "" || l.NoAuthUser != "":
			o.Token, o.Username, o.Password, o.NoAuthUser = l.Token, l.Username, l.Password, l.NoAuthUser
			o.Anonymous = false
		}
		mappedElsewhere := o.TLSMap && !l.TLSMap
		o.TLSMap, o.Listeners = l.TLSMap, nil
		own, err := New(o)
		if err != nil {
			return err
		}
		own.hashes = a.hashes
		own.certUsers, own.timeout, own.openAccount = mappedElsewhere, l.Timeout, l.OpenAccount
		if !l.ownUsers() {
			own.mappedTypes = a.mappedTypes
		}
		a.listeners[listener] = own
	}
	return nil
}

// needsCertificate reports whether a user's name alone must not authenticate it. A user without a password stands for a
// certificate if any port can select it by one. The port's no_auth_user is exempt, because it needs no credentials.
func (a *Authenticator) needsCertificate(e *entry) bool {
	if e.secret != "" || e.name == a.opts.NoAuthUser {
		return false
	}
	return a.certUsers || slices.ContainsFunc(a.mappedTypes, e.allows)
}

// For returns the authenticator of a port.
func (a *Authenticator) For(l Listener) *Authenticator {
	if own := a.listeners[l]; own != nil {
		return own
	}
	return a
}

// Timeout returns how long a connection may take to authenticate, or zero if the port has no setting of its own.
func (a *Authenticator) Timeout() time.Duration { return a.timeout }

// localAccount returns the identity of a connection that this server opens on behalf of one of its accounts. The
// identity has no user and is valid for as long as the account is.
func (a *Authenticator) localAccount(name string) (Identity, error) {
	id := Identity{Account: name, Limits: a.opts.Accounts[name], proof: proof{kind: byAccount, name: name}}
	if a.opts.Operator != nil {
		account := a.opts.Operator.claims(name, a.opts.Now())
		if account == nil {
			return Identity{}, fmt.Errorf("%w: account %s is unknown, expired or not trusted", ErrAccountExpired, name)
		}
		id.Limits = Limits{Subscriptions: bound(account.Limits.Subs), Payload: bound(account.Limits.Payload)}
		if account.Expires != 0 {
			id.Expires = time.Unix(account.Expires, 0)
		}
	}
	id.Limits.LeafNodes = 0 // The limit counts inbound connections.
	return id, nil
}
