package stream

import "github.com/cleatkv/cleat/internal/api"

// A fast batch (NATS ADR-50) carries several ordinary messages in one command. After a message is rejected, the rest
// are not stored, unless the publisher allows gaps.

// EncodeFast returns the command for a fast batch, which is not atomic. AppendMember builds the body. If gaps is set,
// the messages after a rejected one are still stored.
func EncodeFast(gaps bool, body []byte) []byte {
	b := append(make([]byte, 0, 2+len(body)), byte(KindFast), 0)
	if gaps {
		b[1] = 1
	}
	return append(b, body...)
}

// Refused identifies a message of a fast batch that was not stored, and the reason.
type Refused struct {
	At  uint64 // its position in the command, from 0
	Err *api.Error
}

// applyFast stores the messages of a fast (non-atomic) batch in order. It stops at the first rejected message, unless
// the publisher allows gaps.
func (a *apply) applyFast(b []byte, r *Result) error {
	if len(b) < 2 || b[0] > 1 {
		return errCommand
	}
	all, err := decodeBatch(b[1:])
	switch {
	case err != nil:
		return err
	case a.set == nil:
		r.Err = api.ErrUnavailable
		return nil
	case !a.set.Config.AllowBatchPublish:
		r.Err = api.ErrBatchDisabled
		return nil
	}
	stored := false
	for i, m := range all {
		one := Result{}
		// Atomic batch headers have no meaning in a fast batch.
		if err := a.take(&publish{publishParts: m, batched: true}, &one); err != nil {
			return err
		}
		r.Republish = append(r.Republish, one.Republish...) // A refused message may have expired its key.
		if one.Err != nil {
			r.Refused = append(r.Refused, Refused{uint64(i), one.Err})
			if b[0] == 0 {
				return nil
			}
			continue
		}
		if !one.Duplicate || !stored {
			r.Seq = one.Seq
		}
		stored = stored || !one.Duplicate
		r.Duplicate = !stored
	}
	return nil
}
