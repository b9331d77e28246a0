package replica

import (
	"fmt"
	"runtime/debug"
)

// PanicError is a panic in a state machine. It stops that replica and no other: a committed command is applied on every
// replica and after every restart, so letting it end the process would take down the whole cluster for good.
type PanicError struct {
	Value any
	Stack string
}

func (e *PanicError) Error() string { return fmt.Sprintf("the state machine panicked: %v", e.Value) }

// Contain turns a panic into a *PanicError in err. It must be deferred directly.
func Contain(err *error) {
	if p := recover(); p != nil {
		*err = &PanicError{Value: p, Stack: string(debug.Stack())}
	}
}

func (r *Replica) applyCommands(at Entry, stamp int64) (results []any, err error) {
	defer Contain(&err)
	return r.cfg.Machine.Apply(at, stamp, r.commands)
}
