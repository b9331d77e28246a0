package auth

import (
	"errors"
	"fmt"
	"net/netip"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/jwt/v2"
	"github.com/nats-io/nkeys"
)

// Operator is the trust that operator mode is based on: operators sign accounts, accounts sign users.
type Operator struct {
	TrustedKeys []string // Public keys of operators and their signing keys.

	// Account returns the JWT of an account by its public key, empty if it is not known. It may be
	// called from many goroutines at a time.
	Account func(public string) string

	// StrictKeys are those of the trusted keys whose accounts let only their signing keys sign users.
	StrictKeys []string

	// Pinned, if not empty, are the only accounts that may connect.
	Pinned []string

	// Sentinel is the JWT of clients that bring none: a bearer token, which usually has a callout service decide.
	Sentinel string
}

func (o *Operator) validate() error {
	if o == nil {
		return nil
	}
	for _, k := range o.TrustedKeys {
		if !nkeys.IsValidPublicOperatorKey(k) {
			return fmt.Errorf("auth: trusted key %q is not the public key of an operator", k)
		}
	}
	return nil
}

// claims returns the account's JWT once it is found to be signed by the operator and in force.
func (o *Operator) claims(account string, now time.Time) *jwt.AccountClaims {
	if len(o.Pinned) > 0 && !slices.Contains(o.Pinned, account) {
		return nil
	}
	token := o.Account(account)
	if token == "" {
		return nil
	}
	c, err := jwt.DecodeAccountClaims(token) // Checks the signature against the issuer it names.
	if err != nil || c.Subject != account || !slices.Contains(o.TrustedKeys, c.Issuer) || !inForce(&c.ClaimsData, now) {
		return nil
	}
	return c
}

func inForce(c *jwt.ClaimsData, now time.Time) bool {
	at := now.Unix()
	return (c.Expires == 0 || at < c.Expires) && (c.NotBefore == 0 || at >= c.NotBefore)
}

func (a *Authenticator) byJWT(r *Request) (Identity, error) {
	token := r.JWT
	if _, err := jwt.DecodeUserClaims(token); err != nil {
		token = a.opts.Operator.Sentinel
	}
	if token == "" {
		return Identity{}, refuse("a user JWT is required, but the client sent no valid one")
	}
	return a.judgeJWT(token, r, r.Remote, r.Type)
}

// judgeJWT walks from the user's token up to the operator. With a nil request the signature over
// the nonce was verified before and is not asked for again. The error says what in which JWT is against it.
func (a *Authenticator) judgeJWT(token string, r *Request, addr netip.Addr, ctype string) (id Identity, err error) {
	now := a.opts.Now()
	user, err := jwt.DecodeUserClaims(token)
	if err != nil {
		return id, refuse("cannot decode the user JWT: %v", err)
	}
	against := func(format string, args ...any) (Identity, error) {
		return Identity{}, refuse("user %s (%s): %s", user.Name, user.Subject, fmt.Sprintf(format, args...))
	}
	issuer := user.Issuer
	if user.IssuerAccount != "" {
		issuer = user.IssuerAccount
	}
	switch {
	case !nkeys.IsValidPublicUserKey(user.Subject):
		return against("the JWT subject is not a user public key")
	case !inForce(&user.ClaimsData, now):
		return against("the JWT has expired or is not yet valid")
	}
	account := a.opts.Operator.claims(issuer, now)
	switch {
	case account == nil:
		return Identity{}, fmt.Errorf("%w: %w: user %s: account %s is unknown, expired, not yet valid, not pinned, or not signed by the operator",
			ErrViolation, ErrAccountExpired, user.Name, issuer)
	case account.IsClaimRevoked(user):
		return Identity{}, fmt.Errorf("%w: %w: user %s (%s) was revoked by account %s", ErrViolation, ErrRevoked, user.Name, user.Subject, account.Name)
	case user.Issuer == account.Subject && !a.opts.Operator.mayIssue(account):
		return against("signed by the identity key of account %s, but the operator requires a signing key", account.Name)
	case user.Issuer != account.Subject && !a.signedByKey(account, user):
		return against("signed by %s, which is not a signing key of account %s, or whose scope does not permit the JWT's claims", user.Issuer, account.Name)
	case user.BearerToken && account.Limits.DisallowBearer:
		return against("account %s does not allow bearer tokens", account.Name)
	case r != nil && !user.BearerToken && !verifySignature(user.Subject, r.Sig, r.Nonce):
		return against("the nonce signature is missing or invalid")
	case len(user.AllowedConnectionTypes) > 0 && !slices.Contains(user.AllowedConnectionTypes, ctype):
		return against("connection type %s is not in allowed_connection_types", ctype)
	case !inSources(user.Src, addr):
		return against("address %s is not in the allowed networks (src)", addr)
	case user.ProxyRequired:
		return against("the JWT sets proxy_required, but trusted proxies are not supported")
	}
	if err := sound(user); err != nil {
		return against("%v", err)
	}
	until, ok := inHours(user.Times, user.Locale, now)
	if !ok {
		return against("the current time is outside the allowed connection times (times)")
	}
	if id, err = a.jwtIdentity(token, user, account, until); err != nil {
		return against("the JWT has invalid permissions: %v", err)
	}
	return id, nil
}

// signedByKey reports whether the user was signed by a signing key of the account. If the key is
// scoped, the scope's template becomes the user's permissions.
func (a *Authenticator) signedByKey(account *jwt.AccountClaims, user *jwt.UserClaims) bool {
	scope, ok := account.SigningKeys.GetScope(user.Issuer)
	if !ok {
		return false
	}
	if scope == nil {
		return true
	}
	if scope.ValidateScopedSigner(user) != nil {
		return false
	}
	template, ok := scope.(*jwt.UserScope)
	if !ok {
		return false
	}
	filled, err := fillTemplate(template.Template, user, account)
	if err != nil {
		return false
	}
	user.UserPermissionLimits = filled
	return true
}

func (a *Authenticator) jwtIdentity(token string, user *jwt.UserClaims, account *jwt.AccountClaims, until time.Time) (Identity, error) {
	rules, err := userRules(user, jwtRules(&account.DefaultPermissions))
	if err != nil {
		return Identity{}, err
	}
	if scope, _ := account.SigningKeys.GetScope(user.Issuer); scope != nil && rules != nil && rules.Grants != nil {
		return Identity{}, errors.New("a scoped signing key cannot issue grants, because they would exceed its scope")
	}
	callout := accountCallout(account)
	perms, err := a.compile(callout.guard(rules, user.Subject, account.Subject))
	if err != nil {
		return Identity{}, err
	}
	for _, at := range []int64{user.Expires, account.Expires} {
		if t := time.Unix(at, 0); at != 0 && (until.IsZero() || t.Before(until)) {
			until = t
		}
	}
	return Identity{
		Account:     account.Subject,
		AccountName: account.Name,
		User:        user.Subject,
		UserName:    user.Name,
		Permissions: perms,
		Expires:     until,
		Limits: Limits{
			Connections:   bound(account.Limits.Conn),
			LeafNodes:     bound(account.Limits.LeafNodeConn),
			Subscriptions: tighter(bound(user.Limits.Subs), bound(account.Limits.Subs)),
			Payload:       tighter(bound(user.Limits.Payload), bound(account.Limits.Payload)),
		},
		proof:   proof{kind: byJWT, name: token},
		callout: callout.of(user.Subject, account.Subject),
	}, nil
}

func tighter(a, b int) int {
	if a == 0 || b != 0 && b < a {
		return b
	}
	return a
}

func jwtRules(p *jwt.Permissions) *Rules {
	if p.Pub.Empty() && p.Sub.Empty() && p.Resp == nil {
		return nil
	}
	r := &Rules{
		Publish:   Subjects{Allow: p.Pub.Allow, Deny: p.Pub.Deny},
		Subscribe: Subjects{Allow: p.Sub.Allow, Deny: p.Sub.Deny},
	}
	if p.Resp != nil {
		r.Responses = &Responses{Max: p.Resp.MaxMsgs, TTL: p.Resp.Expires}
		if r.Responses.Max == 0 {
			r.Responses.Max = ResponsesMaxDefault
		}
		if r.Responses.TTL == 0 {
			r.Responses.TTL = ResponsesTTLDefault
		}
	}
	return r
}

// inSources reports whether the address is in one of the networks, or there are none.
func inSources(networks []string, addr netip.Addr) bool {
	if len(networks) == 0 {
		return true
	}
	return slices.ContainsFunc(networks, func(s string) bool {
		p, err := netip.ParsePrefix(strings.TrimSpace(s))
		return err == nil && p.Contains(addr.Unmap())
	})
}

// inHours reports whether now is within one of the daily spans, and until when. A span that ends
// before it begins reaches over midnight.
func inHours(spans []jwt.TimeRange, locale string, now time.Time) (until time.Time, ok bool) {
	if len(spans) == 0 {
		return until, true
	}
	zone := time.Local
	if locale != "" {
		var err error
		if zone, err = time.LoadLocation(locale); err != nil {
			return until, false
		}
	}
	now = now.In(zone)
	for _, span := range spans {
		from, err1 := time.ParseInLocation(time.TimeOnly, span.Start, zone)
		to, err2 := time.ParseInLocation(time.TimeOnly, span.End, zone)
		if err1 != nil || err2 != nil {
			return until, false
		}
		start := onDay(now, from)
		end := onDay(now, to)
		if end.Before(start) {
			if now.Before(end) {
				start = start.AddDate(0, 0, -1)
			} else {
				end = end.AddDate(0, 0, 1)
			}
		}
		if !now.Before(start) && now.Before(end) {
			return end, true
		}
	}
	return until, false
}

func onDay(day, clock time.Time) time.Time {
	return time.Date(day.Year(), day.Month(), day.Day(), clock.Hour(), clock.Minute(), clock.Second(), 0, day.Location())
}
