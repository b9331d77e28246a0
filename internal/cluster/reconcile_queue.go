package cluster

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// changeQueue holds the streams that wait to be reconciled, each once. Accounts take turns, so one account's backlog
// delays another by one stream. The streams of one account keep their order. The zero value is an empty queue.
type changeQueue struct {
	byAccount map[string][]meta.Key
	turns     []string            // the accounts in byAccount, next first
	served    string              // the account of the last pop, if it has more streams; it is not in turns
	isServed  bool                // served is set
	queued    map[meta.Key]uint64 // the round in which each stream was added
	round     uint64
	due       int // streams that were added before the current round began
}

func (q *changeQueue) add(keys []meta.Key) {
	if q.queued == nil {
		q.byAccount, q.queued = make(map[string][]meta.Key), make(map[meta.Key]uint64)
	}
	for _, k := range keys {
		if _, ok := q.queued[k]; ok {
			continue
		}
		if len(q.byAccount[k.Account]) == 0 {
			q.turns = append(q.turns, k.Account)
		}
		q.byAccount[k.Account], q.queued[k] = append(q.byAccount[k.Account], k), q.round
	}
}

// beginRound makes all queued streams due. Streams that are added later take turns with them, but do not prolong the
// round.
func (q *changeQueue) beginRound() {
	q.round++
	q.due = len(q.queued)
}

// pop returns the next stream whose account is not in except, or false if there is none.
func (q *changeQueue) pop(except []string) (meta.Key, bool) {
	if q.isServed { // Only now, so that it follows the accounts that arrived during its turn.
		q.turns, q.isServed = append(q.turns, q.served), false
	}
	i := slices.IndexFunc(q.turns, func(account string) bool { return !slices.Contains(except, account) })
	if i < 0 {
		return meta.Key{}, false
	}
	keys := q.byAccount[q.turns[i]]
	k := keys[0]
	copy(q.turns[1:], q.turns[:i])
	q.turns, q.served, q.isServed = q.turns[1:], k.Account, len(keys) > 1
	q.byAccount[k.Account] = keys[1:]
	if !q.isServed {
		delete(q.byAccount, k.Account)
	}
	if q.queued[k] < q.round {
		q.due--
	}
	delete(q.queued, k)
	return k, true
}

func (q *changeQueue) empty() bool { return len(q.queued) == 0 }
