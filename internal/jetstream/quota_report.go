package jetstream

import (
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/quota"
)

// overQuotaLogEvery is how often an account that stays over its quota is logged again.
const overQuotaLogEvery = 10 * time.Minute

// excess records that an account stores more than its quota, for example after that was lowered. All its puts fail.
type excess struct {
	text   string // "" while the account is within its quota
	counts int    // the number of consecutive usage counts that exceeded the quota
	logged time.Time
}

// noteUsage compares a usage count with the account's limits. It takes two counts in a row to report an excess, because
// one count can include a stream twice while its leader changes.
func (q *quotas) noteUsage(account string, one *quota.Account, held quota.Tiers) {
	text, usage := one.Excess(held), q.limits(account).Usage(account, held)
	own := q.state(account)
	own.mu.Lock()
	own.usage = usage
	e := &own.excess
	e.text, e.counts = text, e.counts+1
	if text == "" {
		e.counts = 0
	}
	first, due := e.counts == 1, e.counts > 1 && time.Since(e.logged) > overQuotaLogEvery
	if due {
		e.logged = time.Now()
	}
	own.mu.Unlock()
	if first {
		one.Invalidate()
	}
	if due {
		q.svc.log.Warn("Account is over its storage quota, so its puts are refused; raise the quota or delete data", "account", account, "usage", text)
	}
}

// QuotaUsage returns the usage of this server's storage limits, and then that of the accounts' quotas in the whole cluster.
func (s *Service) QuotaUsage() []quota.Usage {
	if !s.started.Load() {
		return nil
	}
	var limits, held quota.Bytes
	limits.Memory, limits.File = s.opts.Allowance()
	for _, cs := range s.cluster.Streams() {
		switch m := cs.Machine(); {
		case m == nil:
		case cs.Config().Storage == api.MemoryStorage:
			held.Memory += int64(m.StoredBytes())
		default:
			held.File += int64(m.StoredBytes())
		}
	}
	all := quota.Tiers{quota.AnyReplicas: limits}.Usage("", quota.Tiers{quota.AnyReplicas: held})
	accounts := s.quotas.accounts()
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		if own := accounts[name]; own.Limited() {
			own.mu.Lock()
			all = append(all, own.usage...)
			own.mu.Unlock()
		}
	}
	return all
}

// quotaWarningRatio is also the threshold of the alert CleatQuotaNearlyFull.
const quotaWarningRatio = 0.8

// QuotaWarning describes a storage limit that is nearly used up, or exceeded.
type QuotaWarning struct {
	Account string // "" for a limit of this server
	Storage string // "" if it may be either kind
	Text    string
}

// QuotaWarnings returns the accounts that store more than their quota, and then the other limits that are nearly used up.
func (s *Service) QuotaWarnings() (all []QuotaWarning) {
	accounts, over := s.quotas.accounts(), make(map[string]bool)
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		own := accounts[name]
		own.mu.Lock()
		e := own.excess
		own.mu.Unlock()
		if e.counts > 1 && own.Limited() {
			over[name] = true
			all = append(all, QuotaWarning{Account: name,
				Text: fmt.Sprintf("account %s is over its storage quota, so its puts are refused: %s; raise the quota or delete data", name, e.text)})
		}
	}
	for _, u := range s.QuotaUsage() {
		if u.Ratio() < quotaWarningRatio || over[u.Account] {
			continue
		}
		owner := "the server"
		if u.Account != "" {
			owner = "account " + u.Account
		}
		if u.Tier != quota.AnyReplicas {
			owner = "tier " + api.TierName(u.Tier) + " of " + owner
		}
		all = append(all, QuotaWarning{u.Account, u.Storage.String(), fmt.Sprintf(
			"%s uses %.0f%% of its %s storage quota (%d of %d bytes), and puts fail when that is full; raise the quota or delete data",
			owner, 100*u.Ratio(), u.Storage, u.Used, u.Limit)})
	}
	return all
}

// AccountQuota returns an account's storage limits, or the sums of its tiers. -1 means unlimited.
func (s *Service) AccountQuota(account string) (memory, file int64) {
	add := func(sum, limit int64) int64 {
		if sum < 0 || limit < 0 {
			return -1
		}
		return sum + limit
	}
	for _, l := range s.quotas.ownLimits(account) { // order: sums
		memory, file = add(memory, l.Memory), add(file, l.File)
	}
	return memory, file
}
