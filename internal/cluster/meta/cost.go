package meta

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
)

// checkStepsMax bounds the work of checking a stream's configuration against the account's other streams. The check
// runs in the meta group, so a slow one delays all accounts. All servers must refuse the same configurations, so
// changing the bound or the definition of a step needs a new cluster format.
const checkStepsMax = 1 << 20

var errTooComplex = api.ErrInvalidConfig.With("too many wildcard subjects or sources to check against the account's other streams; use fewer")

// CheckCost refuses a stream configuration that would take more than checkStepsMax steps to validate. Call it before
// proposing the configuration, so that the other servers never start that validation. It also protects a cluster whose
// format is too old to enforce the bound when the command is applied.
func (m *Machine) CheckCost(account string, c *api.StreamConfig, filtered bool) *api.Error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	budget := subject.NewBudget(checkStepsMax)
	_ = m.checkOrigins(account, c, filtered, budget) // Its error is reported when the command is applied.
	m.others(account, c, budget)
	if budget.Exhausted() {
		return errTooComplex
	}
	return nil
}
