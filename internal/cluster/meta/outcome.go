package meta

import "github.com/cleatkv/cleat/internal/replica"

// OnResult is a replica.Waiter for a command of the meta group. Its error is not nil if the command failed or was
// refused.
type OnResult func(*Result, error)

// Done calls f.
func (f OnResult) Done(result any, err error) {
	r, _ := result.(*Result)
	if err == nil && r != nil && r.Err != nil {
		err = r.Err
	}
	f(r, err)
}

// Outcome is OnResult for a caller that needs only the error.
func Outcome(done func(error)) replica.Waiter {
	return OnResult(func(_ *Result, err error) { done(err) })
}
