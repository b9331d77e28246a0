package node

import (
	"slices"
	"time"

	"github.com/nats-io/jwt/v2"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth/operator"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream"
)

// claimedLimits returns the JetStream limits in an account's JWT. If the JWT sets its limits per replica count (tiers),
// the result is unlimited, and accounts.tiers supplies the real limits. It ignores expiry.
func claimedLimits(a *operator.Account) (limits api.AccountLimits, ok bool) {
	if a == nil || !a.Claims.Limits.IsJSEnabled() {
		return limits, false
	}
	if isTiered(&a.Claims.Limits) {
		return api.Unlimited, true
	}
	return limitsOfJWT(a.Claims.Limits.JetStreamLimits), true
}

func expired(a *operator.Account) bool {
	return a != nil && a.Claims.Expires != 0 && a.Claims.Expires <= time.Now().Unix()
}

// status reports whether an account has JetStream on this server. It does not block. As on nats-server, an expired
// account loses its clients, but its schedules and sources continue within its quota.
func (a *accounts) status(name string) jetstream.AccountStatus {
	op := a.operator.Load()
	if op == nil {
		account := a.cfg().Account(name)
		return jetstream.AccountStatus{Enabled: account != nil && account.JetStream != nil}
	}
	if account := op.accounts.Known(name); account != nil {
		return jetstream.AccountStatus{Enabled: account.Claims.Limits.IsJSEnabled(), Issued: account.Claims.IssuedAt}
	}
	status := jetstream.AccountStatus{Unresolved: true}
	if at := op.accounts.DeletedAt(name); !at.IsZero() {
		status.Issued = at.Unix()
	}
	return status
}

func isTiered(l *jwt.OperatorLimits) bool {
	return l.DiskStorage == 0 && l.MemoryStorage == 0 && len(l.JetStreamTieredLimits) > 0
}

// tiers returns an account's limits for each replica count, or nil if its limits do not depend on the replica count. It
// does not block.
func (a *accounts) tiers(name string) map[int]api.AccountLimits {
	op := a.operator.Load()
	if op == nil {
		return nil
	}
	account := op.accounts.Known(name)
	if account == nil || !isTiered(&account.Claims.Limits) {
		return nil
	}
	tiers := make(map[int]api.AccountLimits)
	for replicas := 1; replicas <= api.ReplicasMax; replicas++ {
		if l, ok := account.Claims.Limits.JetStreamTieredLimits[api.TierName(replicas)]; ok {
			tiers[replicas] = limitsOfJWT(l)
		}
	}
	return tiers
}

func limitsOfJWT(l jwt.JetStreamLimits) api.AccountLimits {
	return api.AccountLimits{
		MaxMemory: l.MemoryStorage, MaxStorage: l.DiskStorage, MaxStreams: int(l.Streams), MaxConsumers: int(l.Consumer),
		MaxAckPending: int(l.MaxAckPending), MemoryMaxStreamBytes: orUnlimited(l.MemoryMaxStreamBytes),
		StoreMaxStreamBytes: orUnlimited(l.DiskMaxStreamBytes), MaxBytesRequired: l.MaxBytesRequired,
	}
}

// orUnlimited converts a JWT limit to the JetStream API's convention. It returns -1 (unlimited) for 0, and any other
// value unchanged.
func orUnlimited(n int64) int64 {
	if n == 0 {
		return -1
	}
	return n
}

// restricted reports whether the named account may receive messages from a sender with limited permissions. That is
// possible in operator mode, with an auth callout, with exports or imports, or if any user has permissions set.
func (a *accounts) restricted(name string) bool {
	c := a.cfg()
	if c.Operator != nil || c.Auth.Callout != nil {
		return true
	}
	users := slices.Concat(c.Auth.Users, c.LeafNodes.Users)
	if account := c.Account(name); account != nil {
		if len(account.Exports)+len(account.Imports) > 0 {
			return true
		}
		users = slices.Concat(users, account.Users)
	}
	return slices.ContainsFunc(users, func(u *config.User) bool { return u.Permissions != nil || u.Grants != nil })
}
