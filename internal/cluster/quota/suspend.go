package quota

import "github.com/cleatkv/cleat/internal/api"

// Suspend makes this server refuse to propose anything that stores messages for the account. A nil error resumes the
// account. Commands that other servers forward are not affected, because the sender has made its own decision.
func (a *Account) Suspend(why *api.Error) { a.suspended.Store(why) }

// Suspended returns the error for the account's writes, or nil if it may write.
func (a *Account) Suspended() *api.Error { return a.suspended.Load() }
