package peer

import "crypto/subtle"

// Login supplies and checks route credentials.
type Login interface {
	// Credentials returns the user and password of the route URL for an address, if there are any.
	Credentials(address string) (user, password string)
	// Accepts reports whether a peer's user and password are valid.
	Accepts(user, password string) bool
}

// helloTo returns the handshake for an outbound connection.
func (t *Transport) helloTo(address string, lane Lane) Hello {
	h := t.hello(lane)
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
