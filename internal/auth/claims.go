package auth

import (
	"errors"
	"slices"

	"github.com/nats-io/jwt/v2"
)

// Errors that tell why a connection ends whose user was let in before.
var (
	ErrRevoked        = errors.New("User Authentication Revoked")
	ErrAccountExpired = errors.New("Account Authentication Expired")
)

// Ended tells why Renew does not let an identity stand.
func (a *Authenticator) Ended(id Identity) error {
	if id.proof.kind == byAccount {
		return ErrAccountExpired
	}
	if a.opts.Operator == nil || id.proof.kind != byJWT && id.proof.kind != byCallout {
		return ErrViolation
	}
	_, err := a.judgeJWT(id.proof.name, nil, id.proof.addr, id.proof.ctype)
	for _, reason := range []error{ErrRevoked, ErrAccountExpired} {
		if errors.Is(err, reason) {
			return reason
		}
	}
	return ErrViolation
}

// sound tells what in a user's JWT contradicts itself, if anything does.
func sound(user *jwt.UserClaims) error {
	var found jwt.ValidationResults
	user.Validate(&found)
	for _, i := range found.Issues {
		if i.Blocking && !i.TimeCheck {
			return errors.New(i.Description)
		}
	}
	return nil
}

// mayIssue reports whether the account's own key may sign users: some operators leave that to signing keys.
func (o *Operator) mayIssue(account *jwt.AccountClaims) bool {
	return !slices.Contains(o.StrictKeys, account.Issuer)
}
