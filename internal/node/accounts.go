package node

import (
	"log/slog"
	"reflect"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/auth/operator"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/jetstream"
	"github.com/cleatkv/cleat/internal/server"
)

// accounts owns the accounts of a server and their limits, whether they come from the configuration or from an operator's JWTs.
type accounts struct {
	cfg      func() *config.Config
	broker   *broker.Broker
	front    *server.Server
	streams  *jetstream.Service // nil without JetStream
	log      *slog.Logger
	operator atomic.Pointer[operatorMode] // nil without operator mode
}

// start begins to accept account updates, from nsc and from other servers.
func (a *accounts) start() { a.serve(a.operator.Load()) }

func (a *accounts) close() error {
	if m := a.operator.Load(); m != nil {
		m.service.Close()
	}
	return nil
}

// signed returns the accounts of operator mode; nil without it.
func (a *accounts) signed() *operator.Accounts {
	if m := a.operator.Load(); m != nil {
		return m.accounts
	}
	return nil
}

func (a *accounts) serve(m *operatorMode) {
	if m == nil {
		return
	}
	m.service = operator.Serve(m.accounts, operator.ServiceOptions{
		Broker: a.broker, Cluster: a.cfg().Cluster.Name, Interval: a.cfg().Operator.ResolverInterval, Logger: a.log,
		Describe: func() any { return a.front.Describe() }, Renew: a.changed,
		Mappings: func(account string, hasJetStream bool) []broker.Mapping {
			return defaultDomain(a.cfg(), account, hasJetStream)
		},
	})
}

// changed applies a new or deleted JWT to the account's streams and connections.
func (a *accounts) changed(name string) {
	if a.streams != nil {
		a.streams.AccountChanged(name)
	}
	a.front.RenewAccount(name)
}

// nextOperator is operator mode by a changed configuration. What was pushed to servers without a directory stays unless
// the configuration says something else of accounts.
func (a *accounts) nextOperator(next *config.Config, certs *certificates) (*operatorMode, error) {
	c, m := a.cfg(), a.operator.Load()
	if m != nil && reflect.DeepEqual(c.Operator, next.Operator) {
		return m, m.accounts.Rescan()
	}
	return newOperator(next, certs, a.log)
}

// replaceOperator puts the next one in place. What stays gets the certificates that were read with it.
func (a *accounts) replaceOperator(next *operatorMode, certs *certificates) {
	old := a.operator.Swap(next)
	if old == next {
		if next != nil {
			next.accounts.Secure(certs.resolver)
		}
		return
	}
	if old != nil {
		old.service.Close()
	}
	a.serve(next)
}

// ownLimits reports whether an account has JetStream, and within which limits of its own.
func (a *accounts) ownLimits(name string) (limits api.AccountLimits, ok bool) {
	op := a.operator.Load()
	if op == nil {
		return configuredLimits(a.cfg().Account(name))
	}
	if account := op.accounts.Find(name); !expired(account) {
		return claimedLimits(account)
	}
	return limits, false
}

// configuredLimits returns the JetStream limits of an account in the configuration file, and whether it has JetStream.
func configuredLimits(account *config.Account) (limits api.AccountLimits, ok bool) {
	if account == nil || account.JetStream == nil {
		return limits, false
	}
	j := account.JetStream
	return api.AccountLimits{
		MaxMemory: j.MaxMemory, MaxStorage: j.MaxFile, MaxStreams: int(j.MaxStreams), MaxConsumers: int(j.MaxConsumers),
		MaxAckPending: int(j.MaxAckPending), MemoryMaxStreamBytes: j.MemoryMaxStreamBytes,
		StoreMaxStreamBytes: j.MaxStreamBytes, MaxBytesRequired: j.MaxBytesRequired,
	}, true
}

// quota is how much the streams of an account may hold, if it has limits of its own. It does not block, so an account
// that has yet to be looked up has none.
func (a *accounts) quota(name string) (memory, file int64) {
	var limits api.AccountLimits
	var ok bool
	if op := a.operator.Load(); op != nil {
		limits, ok = claimedLimits(op.accounts.Known(name))
	} else {
		limits, ok = configuredLimits(a.cfg().Account(name))
	}
	if !ok {
		return -1, -1
	}
	return limits.MaxMemory, limits.MaxStorage
}

// hasQuota reports whether an account has a limit of its own on either kind of storage. It does not block.
func (a *accounts) hasQuota(name string) bool {
	memory, file := a.quota(name)
	return memory >= 0 || file >= 0 || a.tiers(name) != nil
}

// limits reports whether an account has JetStream, and within which limits.
func (a *accounts) limits(name string) (limits api.AccountLimits, ok bool) {
	limits, ok = a.ownLimits(name)
	c := a.cfg()
	// An account without a limit of its own has the server's.
	if limits.MaxMemory < 0 {
		limits.MaxMemory = c.JetStream.MaxMemory
	}
	if limits.MaxStorage < 0 {
		limits.MaxStorage = c.JetStream.MaxFile
	}
	return limits, ok
}

// operatorMode are the accounts that an operator signed, and what makes them count.
type operatorMode struct {
	accounts *operator.Accounts
	service  *operator.Service // nil until it is served
	trust    *auth.Operator
}

// newOperator reads the accounts of operator mode; nil without it.
func newOperator(c *config.Config, certs *certificates, log *slog.Logger) (*operatorMode, error) {
	o := c.Operator
	if o == nil {
		return nil, nil
	}
	opts := operator.Options{
		Kind: resolverKinds[o.ResolverType], Keys: o.TrustedKeys, System: c.SystemAccount, Preload: o.Preload,
		Dir: o.ResolverDir, Limit: o.ResolverLimit, TTL: o.ResolverTTL, Timeout: o.ResolverTimeout,
		AllowDelete: o.AllowDelete, HardDelete: o.HardDelete, URL: o.ResolverURL, TLS: certs.resolver, Logger: log,
	}
	signed, err := operator.New(opts)
	if err != nil {
		return nil, err
	}
	m := &operatorMode{accounts: signed}
	m.trust = &auth.Operator{
		TrustedKeys: o.TrustedKeys, StrictKeys: o.StrictKeys(), Pinned: o.PinnedAccounts, Sentinel: o.Sentinel,
		Account: func(name string) string {
			if a := signed.Fresh(name); a != nil {
				return a.Token
			}
			return ""
		},
	}
	if len(o.PinnedAccounts) > 0 && c.SystemAccount != "" {
		m.trust.Pinned = append(slices.Clone(o.PinnedAccounts), c.SystemAccount) // The operator's own can always connect.
	}
	return m, nil
}

var resolverKinds = map[string]operator.Kind{
	config.ResolverMemory: operator.Memory, config.ResolverURL: operator.URL,
	config.ResolverFull: operator.Full, config.ResolverCache: operator.Cache,
}

// trusted is what the accounts of operator mode are to those who judge clients.
func (m *operatorMode) trusted() *auth.Operator {
	if m == nil {
		return nil
	}
	return m.trust
}
