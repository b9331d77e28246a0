package jetstream

import (
	"fmt"
	"maps"
	"slices"
	"time"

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
	text := one.Excess(held)
	own := q.state(account)
	own.mu.Lock()
	e := &own.excess
	if e.text, e.counts = text, e.counts+1; text == "" {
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

// QuotaExcess describes an account that is over its storage quota.
type QuotaExcess struct{ Account, Text string }

// OverQuota returns the accounts that store more than their quota, by name.
func (s *Service) OverQuota() (all []QuotaExcess) {
	accounts := s.quotas.accounts()
	for _, name := range slices.Sorted(maps.Keys(accounts)) {
		own := accounts[name]
		own.mu.Lock()
		e := own.excess
		own.mu.Unlock()
		if e.counts > 1 && own.Limited() {
			all = append(all, QuotaExcess{name,
				fmt.Sprintf("account %s is over its storage quota, so its puts are refused: %s; raise the quota or delete data", name, e.text)})
		}
	}
	return all
}
