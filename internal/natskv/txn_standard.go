package natskv

import (
	"slices"

	"github.com/cleatkv/cleat/internal/kv"
)

// checkSuffix is appended to a key to form a reserved key for checking its revision. The server checks a revision only
// as a condition of a write. If a transaction has no write that can carry the condition, the client adds a delete
// marker for the reserved key to carry it.
const checkSuffix = "._cleat.check"

// member is one message of an atomic batch.
type member struct {
	Op
	about string // the key that Op.Revision refers to, if it is not Op.Key
}

// members converts the steps of a transaction to messages.
//
// A check step writes nothing, so its condition must travel in another message. Each message can carry one expected
// revision, for any key, so the check is attached to a write that has no condition of its own. That write must not come
// after the first write to the checked key, because the server rejects a condition on a key that the batch has already
// written. If no write qualifies, a delete marker on a reserved key is added to carry the check.
func members(steps []Op) (all []member) {
	for _, s := range steps {
		if !s.CheckOnly {
			all = append(all, member{Op: s})
		}
	}
	var markers []member
	for _, s := range steps {
		if !s.CheckOnly {
			continue
		}
		i := slices.IndexFunc(all, func(m member) bool { return m.Revision == nil || m.Key == s.Key })
		if i >= 0 && all[i].Revision == nil {
			all[i].Revision, all[i].about = s.Revision, s.Key
		} else {
			markers = append(markers, member{Op{Operation: kv.Delete, Key: s.Key + checkSuffix, Header: s.Header, Revision: s.Revision}, s.Key})
		}
	}
	return append(markers, all...)
}
