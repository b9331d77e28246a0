package meta

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
)

// checkStepsMax bounds the work of checking a configuration against the account's other streams, because all accounts
// wait for the meta group. It affects the result of commands, so changing it or the definition of a step needs a new
// format.
const checkStepsMax = 1 << 20

var errTooComplex = api.ErrInvalidConfig.With("too many wildcard subjects or sources to check against the account's other streams; use fewer")

// CheckCost refuses a configuration that is too expensive to check. Calling it before a proposal spares the other servers that
// work, and protects a cluster whose commands cannot carry the bound yet.
func (m *Machine) CheckCost(account string, c *api.StreamConfig, filtered bool) *api.Error {
	m.mu.RLock()
	defer m.mu.RUnlock()
	budget := subject.NewBudget(checkStepsMax)
	_ = m.checkOrigins(account, c, filtered, budget) // Its error is reported when the command is applied.
	if m.others(account, c, budget); budget.Exhausted() {
		return errTooComplex
	}
	return nil
}
