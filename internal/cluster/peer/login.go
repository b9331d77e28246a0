package peer

import (
	"crypto/subtle"
	"errors"
	"slices"
)

// errCredentials says what to change, because both servers log it. Each of two servers opens its own connections to the
// other, so credentials that work in only one direction are not enough.
var errCredentials = errors.New("the connecting server's route credentials are wrong; servers connect in both directions, so each " +
	"needs the other's cluster.authorization user and password, in its own cluster.authorization or in its route URL")

// Login supplies and checks route credentials. They may change while the transport runs.
type Login interface {
	// Own returns the user and password that this server requires of its peers. It also presents them to its peers.
	Own() (user, password string)
	// Credentials returns the user and password of the route URL for an address, if there are any.
	Credentials(address string) (user, password string)
	// Accepts reports whether a peer's user and password are valid.
	Accepts(user, password string) bool
}

// credentials are the user and password that a server requires of its peers.
type credentials struct{ user, password string }

func (t *Transport) ownCredentials() (c credentials) {
	if l := t.opts.Login; l != nil {
		c.user, c.password = l.Own()
		return c
	}
	return credentials{t.opts.User, t.opts.Password}
}

// stillAuthenticates checks an established connection again if the required credentials differ from those that it was
// last checked against. It skips the check otherwise, because comparing a bcrypt hash is slow.
func (t *Transport) stillAuthenticates(h Hello, checked *credentials) bool {
	now := t.ownCredentials()
	if now == *checked {
		return true
	}
	// Without a password, the user may have been proved by the certificate, which only a new TLS handshake checks.
	renamed := now.password == "" && now.user != "" && now.user != checked.user
	*checked = now
	return !renamed && t.authenticates(h)
}

// helloTo returns the handshake for an outbound connection.
func (t *Transport) helloTo(address string, lane Lane) Hello {
	h := t.hello(lane)
	h.Configured = t.opts.Routes != nil && slices.Contains(t.opts.Routes(), address)
	if l := t.opts.Login; l != nil {
		h.URLUser, h.URLPassword = l.Credentials(address)
	}
	return h
}

// authenticates reports whether a handshake carries valid credentials.
func (t *Transport) authenticates(h Hello) bool {
	if l := t.opts.Login; l != nil {
		return l.Accepts(h.User, h.Password) || l.Accepts(h.URLUser, h.URLPassword)
	}
	return subtle.ConstantTimeCompare([]byte(h.User), []byte(t.opts.User)) == 1 &&
		subtle.ConstantTimeCompare([]byte(h.Password), []byte(t.opts.Password)) == 1
}
