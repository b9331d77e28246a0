package auth

import (
	"cmp"
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// CalloutSubject is where a service hears of the connections that it decides about.
const CalloutSubject = "$SYS.REQ.USER.AUTH"

// Callout has a service of the operator's own decide who may connect. Whatever keeps it from deciding keeps clients
// out.
type Callout struct {
	Account string   // Where the service listens.
	Exempt  []string // Names and public keys of the users that the server judges itself: those of the service.
	XKey    string   // The public key to encrypt requests for; empty: they are not encrypted.

	// Issuer is the public key of the account that signs the service's answers and the users in them. In operator
	// mode it is Account, and users may be signed by the accounts that they are put into.
	Issuer string

	// Accounts are those whose users are delegated to the service; none means all. Users that the configuration does
	// not know always are. In operator mode they are the accounts besides Account that the service may put users
	// into; "*" stands for all.
	Accounts []string

	signers *jwt.AccountClaims // Operator mode only.
}

// Question is what a service is asked.
type Question struct {
	*Callout
	*Request
	User    string   // What the client calls itself, without secrets.
	Tags    []string // Of the JWT that the client presented, in operator mode.
	NameTag string
}

// Answer is what a service said to one question. That it is for this question, and in force, is made sure by who
// asked; whether it counts is decided here.
type Answer struct {
	Key            string // The public key that the user must have.
	User           string // The JWT of the user that the client becomes.
	Refusal        string // In place of a user.
	Signer, Behalf string // Who signed the answer, and the account that this is a signing key of, if it says so.
}

// Asker asks the service that a question names. Its errors are ErrViolation and ErrLate.
type Asker func(*Question) (*Answer, error)

// ErrLate tells that nobody has decided about a connection in time. It may succeed later.
var ErrLate = errors.New("Authentication Timeout")

func refuse(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrViolation, fmt.Sprintf(format, args...))
}

func (c *Callout) validate() error {
	switch {
	case c == nil:
		return nil
	case !nkeys.IsValidPublicAccountKey(c.Issuer):
		return fmt.Errorf("auth: issuer %q of the authorization callout is not the public key of an account", c.Issuer)
	case c.XKey != "" && !nkeys.IsValidPublicCurveKey(c.XKey):
		return fmt.Errorf("auth: xkey %q of the authorization callout is not a public curve key", c.XKey)
	case len(c.Exempt) == 0:
		return errors.New("auth: the authorization callout has no auth_users, so its service cannot connect")
	}
	return nil
}

// accountCallout is what an account's JWT says of a callout, nil if nothing.
func accountCallout(account *jwt.AccountClaims) *Callout {
	x := &account.Authorization
	if !x.IsEnabled() {
		return nil
	}
	return &Callout{Account: account.Subject, Exempt: x.AuthUsers, XKey: x.XKey, Issuer: account.Subject,
		Accounts: x.AllowedAccounts, signers: account}
}

// settings tells two callouts apart.
func (c *Callout) settings() string {
	return fmt.Sprintf("%q %q %q %q %q", c.Account, c.Exempt, c.XKey, c.Issuer, c.Accounts)
}

// of is the callout that decides about a known user, nil if the server does.
func (c *Callout) of(user, account string) *Callout {
	if c == nil || user != "" && slices.Contains(c.Exempt, user) {
		return nil
	}
	if c.signers == nil && account != GlobalAccount && len(c.Accounts) > 0 && !slices.Contains(c.Accounts, account) {
		return nil
	}
	return c
}

// guard takes from the rules of a user of the callout account what would undermine the callout: to ask as only servers
// may, and, but for the service itself, to hear what servers ask, which has the passwords of clients in it.
func (c *Callout) guard(rules *Rules, user, account string) *Rules {
	if c == nil || account != c.Account {
		return rules
	}
	var g Rules
	if rules != nil {
		g = *rules
	}
	g.Publish.Deny = append(slices.Clip(g.Publish.Deny), CalloutSubject)
	if !slices.Contains(c.Exempt, user) {
		g.Subscribe.Deny = append(slices.Clip(g.Subscribe.Deny), CalloutSubject)
	}
	return &g
}

// signs reports whether the holder of a key may answer.
func (c *Callout) signs(key, behalf string) bool {
	if key == c.Issuer {
		return behalf == "" || behalf == c.Issuer || c.signers == nil
	}
	if c.signers == nil || behalf != "" && behalf != c.Issuer {
		return false
	}
	_, ok := c.signers.SigningKeys.GetScope(key)
	return ok
}

// exempt reports whether a request is by one of the exempt users, as far as it says.
func (a *Authenticator) exempt(r *Request) bool {
	name := r.User
	if e := a.keys[r.NKey]; e != nil {
		name = e.name
	}
	return name != "" && slices.Contains(a.opts.Callout.Exempt, name)
}

// ask has the service decide. known is what the client was found to be without it, if anything.
func (a *Authenticator) ask(c *Callout, r *Request, known Identity) (Identity, error) {
	nobody := Identity{Account: c.Account}
	if a.opts.Ask == nil {
		return nobody, refuse("the callout service is unavailable")
	}
	asked := *r
	q := &Question{Callout: c, Request: &asked}
	switch known.proof.kind {
	case byDefault: // The service knows whom the configuration means by that.
		asked.User = known.User
		if e := a.users[known.User]; e != nil {
			asked.Pass = e.secret
		}
	case byJWT:
		if user, err := jwt.DecodeUserClaims(known.proof.name); err == nil {
			asked.JWT = known.proof.name // Clients without one have the default.
			q.User, q.Tags, q.NameTag = user.Subject, user.Tags, user.Name
		}
	}
	q.User = cmp.Or(asked.NKey, asked.User, q.User)
	if q.User == "" && asked.Token != "" {
		q.User = "[REDACTED]"
	}
	answer, err := a.opts.Ask(q)
	switch {
	case err != nil:
		return nobody, err
	case !c.signs(answer.Signer, answer.Behalf):
		return nobody, refuse("the callout response is signed by %s, which is not an authorized issuer", answer.Signer)
	case answer.Refusal != "":
		return nobody, refuse("the callout service refused the client: %s", answer.Refusal)
	}
	claimed := cmp.Or(r.NKey, r.User)
	id, err := a.named(c, answer, claimed, r.Remote, r.Type)
	if err != nil {
		return nobody, err
	}
	id.Claimed = id.User == "" && claimed != ""
	id.User = cmp.Or(id.User, q.User)
	id.proof = proof{kind: byCallout, name: answer.User, secret: c.settings(), claimed: claimed}
	if known.proof.kind == byJWT {
		id.proof.presented = known.proof.name
	}
	return id, nil
}

// named is the identity that a service gives with a user's JWT.
func (a *Authenticator) named(c *Callout, answer *Answer, claimed string, addr netip.Addr, ctype string) (id Identity, err error) {
	user, err := jwt.DecodeUserClaims(answer.User)
	switch {
	case err != nil:
		return id, refuse("cannot decode the user JWT in the callout response: %v", err)
	case user.Subject != answer.Key:
		return id, refuse("the callout response is for user %s, expected %s", user.Subject, answer.Key)
	case a.opts.Operator == nil:
		id, err = a.placed(c, user, addr, ctype)
		return withStableOwner(id, user, claimed), err
	}
	owner := user.Issuer
	if user.IssuerAccount != "" {
		owner = user.IssuerAccount
	}
	if owner != c.Account && !slices.Contains(c.Accounts, owner) && !slices.Equal(c.Accounts, []string{jwt.AnyAccount}) {
		return id, refuse("the callout service is not allowed to assign users to account %s", owner)
	}
	if id, err = a.judgeJWT(answer.User, nil, addr, ctype); err != nil {
		return id, fmt.Errorf("%w (user issued by the callout service)", err)
	}
	id.User, id.callout = calloutName(user, id.Permissions), nil
	return withStableOwner(id, user, claimed), nil
}

// placed is named without operator mode: the service signs users for all accounts of the configuration, and says by
// the audience which is meant.
func (a *Authenticator) placed(c *Callout, user *jwt.UserClaims, addr netip.Addr, ctype string) (id Identity, err error) {
	now := a.opts.Now()
	until, inTime := inHours(user.Times, user.Locale, now)
	limits, known := a.opts.Accounts[user.Audience]
	switch types := user.AllowedConnectionTypes; {
	case user.Issuer != c.Issuer:
		return id, refuse("the callout user is signed by %s, expected %s", user.Issuer, c.Issuer)
	case user.IssuerAccount != "":
		return id, refuse("the callout user has an issuer_account, which is valid only in operator mode")
	case !known:
		return id, refuse("the callout user is assigned to account %q (the audience), which does not exist", user.Audience)
	case !inForce(&user.ClaimsData, now), !inTime:
		return id, refuse("the callout user has expired or is not allowed to connect at this time")
	case !inSources(user.Src, addr):
		return id, refuse("the callout user is not allowed to connect from %s", addr)
	case len(types) > 0 && !slices.Contains(types, ctype):
		return id, refuse("the callout user is not allowed to use connection type %s", ctype)
	}
	rules, err := userRules(user, a.opts.AccountDefaults[user.Audience])
	if err != nil {
		return id, refuse("the callout user has invalid grants: %v", err)
	}
	perms, err := a.compile(c.guard(rules, "", user.Audience))
	if err != nil {
		return id, refuse("the callout user has invalid permissions: %v", err)
	}
	if t := time.Unix(user.Expires, 0); user.Expires != 0 && (until.IsZero() || t.Before(until)) {
		until = t
	}
	limits.Subscriptions = tighter(bound(user.Limits.Subs), limits.Subscriptions)
	limits.Payload = tighter(bound(user.Limits.Payload), limits.Payload)
	return Identity{Account: user.Audience, User: calloutName(user, perms), Permissions: perms, Limits: limits, Expires: until}, nil
}

// renewCallout holds what a service decided against the present configuration, without asking it again: thousands of
// connections would have to wait in turn. If the callout itself has changed they have to reconnect.
func (a *Authenticator) renewCallout(old Identity) (id Identity, ok bool) {
	p := old.proof
	c := a.opts.Callout
	if a.opts.Operator != nil {
		known, err := a.judgeJWT(p.presented, nil, p.addr, p.ctype)
		if err != nil {
			return id, false
		}
		c = known.callout
	}
	if c == nil || c.settings() != p.secret {
		return id, false
	}
	user, err := jwt.DecodeUserClaims(p.name)
	if err != nil {
		return id, false
	}
	if id, err = a.named(c, &Answer{Key: user.Subject, User: p.name}, p.claimed, p.addr, p.ctype); err != nil {
		return id, false
	}
	id.User, id.Claimed, id.proof = old.User, old.Claimed, p
	return id, true
}
