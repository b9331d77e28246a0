package kvclient

import (
	"errors"

	"github.com/cleatkv/cleat/internal/natskv"
)

// outage selects the errors of a failing watch that the user should see. The zero value is a watch that works.
type outage struct {
	reported bool
	refusal  natskv.Class // of the last one that was reported
}

// add records a failed attempt, and returns whether to report it. The first error is often only a symptom, so each new
// kind of refusal is reported too. The server does not say why it ends a watch, only why it refuses the next.
func (o *outage) add(err error) bool {
	switch {
	case errors.Is(err, natskv.ErrEnded):
		return false
	case natskv.Permanent(err) && natskv.Classify(err) != o.refusal:
		o.refusal = natskv.Classify(err)
	case o.reported:
		return false
	}
	o.reported = true
	return true
}
