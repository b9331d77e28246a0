package config

import (
	"errors"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// AuthCallout has a service of the operator's own decide who may connect.
type AuthCallout struct {
	Issuer          string   // public key of the account that signs its answers
	Account         string   // where it listens
	AuthUsers       []string // names and nkeys of users that it is not asked about: its own
	XKey            string   // public key that requests are encrypted for; "": they are not
	AllowedAccounts []string // whose users it is asked about; none: all
}

func (r authReader) callout(dst **AuthCallout) func(value) {
	return func(v value) {
		if !r.isBlock(v, "authorization callout") {
			return
		}
		c := &AuthCallout{Account: GlobalAccount}
		before := len(r.errs)
		r.block(v, fields{
			"issuer":           r.str(&c.Issuer),
			"account acc":      r.str(&c.Account),
			"auth_users users": r.strs(&c.AuthUsers),
			"xkey key":         r.str(&c.XKey),
			"allowed_accounts": r.strs(&c.AllowedAccounts),
		}, "Unknown field %q parsing authorization callout")
		switch {
		case len(r.errs) > before:
		case c.Issuer == "":
			r.fail(v, "Authorization callouts require an issuer to be specified")
		case !nkeys.IsValidPublicAccountKey(c.Issuer):
			r.fail(v, "Expected callout user to be a valid public account nkey, got %q", c.Issuer)
		case c.XKey != "" && !nkeys.IsValidPublicCurveKey(c.XKey):
			r.fail(v, "Expected callout xkey to be a valid public xkey, got %q", c.XKey)
		case len(c.AuthUsers) == 0:
			r.fail(v, "Authorization callouts require authorized users to be specified")
		}
		*dst = c
	}
}

// finishCallout holds a callout against the accounts and users there are, once all are known.
func (l *loader) finishCallout() {
	a, c := &l.auth, l.cfg
	if a.callout == nil {
		return
	}
	c.Auth.Callout = a.callout
	if c.Operator != nil {
		l.fail(a.at, "operators do not allow authorization callouts to be configured directly")
		return
	}
	if c.Account(a.callout.Account) == nil {
		l.misuse(a.at, "authorization callout account %q is not defined, so the callout service cannot respond", a.callout.Account)
	}
	for _, name := range a.callout.AllowedAccounts {
		if c.Account(name) == nil {
			l.fail(a.at, "auth_callout allowed account %q not found in configured accounts", name)
		}
	}
	known := map[string]bool{a.user: true}
	for _, u := range c.AllUsers() {
		known[u.Name+u.NKey] = true
	}
	for _, u := range a.callout.AuthUsers {
		if u == "" || !known[u] {
			l.misuse(a.at, "authorization callout user %q is not defined", u)
		}
	}
}

// checkSentinel judges the JWT of clients that bring none. Whether its account knows it is seen when it is used.
func checkSentinel(token string) error {
	if token == "" {
		return nil
	}
	user, err := jwt.DecodeUserClaims(token)
	switch {
	case err != nil:
		return errors.New("default sentinel JWT not valid")
	case user.BearerToken, user.IssuerAccount != "" && user.HasEmptyPermissions():
		return nil // The second may be a bearer by the scope of the key that has signed it.
	}
	return errors.New("default sentinel must be a bearer token")
}
