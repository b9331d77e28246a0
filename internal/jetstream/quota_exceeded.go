package jetstream

import (
	"fmt"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/quota"
)

// overQuotaLogEvery is how often an account that stays over its quota is logged again.
const overQuotaLogEvery = 10 * time.Minute

// overQuota tracks the accounts that store more than their quota, for example after it was lowered. All their puts fail.
type overQuota struct {
	mu       sync.Mutex
	accounts map[string]*excess
}

type excess struct {
	text   string // "" while the account is within its quota
	counts int    // consecutive counts that found it over
	logged time.Time
}

// noteUsage compares a usage count with the account's limits. It takes two counts in a row to report an excess, because
// one count can include a stream twice while its leader changes.
func (q *quotas) noteUsage(account string, one *quota.Account, held quota.Tiers) {
	text := one.Excess(held)
	q.over.mu.Lock()
	e := q.over.accounts[account]
	if e == nil {
		if q.over.accounts == nil {
			q.over.accounts = make(map[string]*excess)
		}
		e = new(excess)
		q.over.accounts[account] = e
	}
	if e.text, e.counts = text, e.counts+1; text == "" {
		e.counts = 0
	}
	first, due := e.counts == 1, e.counts > 1 && time.Since(e.logged) > overQuotaLogEvery
	if due {
		e.logged = time.Now()
	}
	q.over.mu.Unlock()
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
	q := s.quotas
	accounts := q.accounts()
	q.over.mu.Lock()
	defer q.over.mu.Unlock()
	for _, name := range slices.Sorted(maps.Keys(q.over.accounts)) {
		if e := q.over.accounts[name]; e.counts > 1 && accounts[name] != nil && accounts[name].Limited() {
			all = append(all, QuotaExcess{name,
				fmt.Sprintf("account %s is over its storage quota, so its puts are refused: %s; raise the quota or delete data", name, e.text)})
		}
	}
	return all
}
