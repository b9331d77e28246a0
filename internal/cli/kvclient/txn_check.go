package kvclient

import "slices"

// checkSuffix is the suffix of the reserved key that carries a revision check when none of the transaction's changes
// can.
const checkSuffix = "._cleat.check"

// member is one message of an atomic batch.
type member struct {
	Step
	about string // the key that Step.revision refers to, if it is not Step.key
}

// members turns steps into messages, and returns how many of them are changes that the user asked for.
//
// A message carries one expected revision, which may be that of another key. Each check step is therefore attached to a
// change that has no condition of its own. The server rejects a condition on a key that an earlier message of the batch
// writes, so that change must not come after the checked key's first change. If no change qualifies, a delete marker on
// a reserved key carries the check.
func members(steps []Step) (all []member, changes int) {
	for _, s := range steps {
		if s.op != "check" {
			all = append(all, member{Step: s})
		}
	}
	var markers []member
	for _, s := range steps {
		if s.op != "check" {
			continue
		}
		i := slices.IndexFunc(all, func(m member) bool { return m.revision == nil || m.key == s.key })
		if i >= 0 && all[i].revision == nil {
			all[i].revision, all[i].about = s.revision, s.key
		} else {
			markers = append(markers, member{Step{op: "del", key: s.key + checkSuffix, revision: s.revision}, s.key})
		}
	}
	return append(markers, all...), len(all)
}
