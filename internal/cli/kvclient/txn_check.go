package kvclient

import "slices"

// checkSuffix is appended to a key to form a reserved key for checking its revision. The server checks a revision only
// as a condition of a write. If a transaction has no write that can carry the condition, the client adds a delete
// marker for the reserved key to carry it.
const checkSuffix = "._cleat.check"

// member is one message of an atomic batch.
type member struct {
	Step
	about string // the key that Step.revision refers to, if it is not Step.key
}

// members converts the steps of a transaction to messages. changes is the number of messages that the user asked for.
//
// A check step writes nothing, so its condition must travel in another message. Each message can carry one expected
// revision, for any key, so the check is attached to a write that has no condition of its own. That write must not come
// after the first write to the checked key, because the server rejects a condition on a key that the batch has already
// written. If no write qualifies, a delete marker on a reserved key is added to carry the check.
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
