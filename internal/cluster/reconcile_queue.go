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
	if q.byAccount[k.Account] = keys[1:]; !q.isServed {
		delete(q.byAccount, k.Account)
	}
	if q.queued[k] < q.round {
		q.due--
	}
	delete(q.queued, k)
	return k, true
}

func (q *changeQueue) empty() bool { return len(q.queued) == 0 }

// reconcileNext reconciles the next queued stream of an account that is not busy. It reports whether there was one.
func (rc *reconciler) reconcileNext() bool {
	k, ok := rc.changes.pop(rc.busy)
	if !ok {
		return false
	}
	if err := rc.reconcile(k); err != nil {
		rc.c.opts.Logger.Error("Failed to reconcile stream", "account", k.Account, "stream", k.Name, "error", err)
	}
	rc.checkKey(k)
	rc.takeChanges() // Another account's change need not wait for the end of the round.
	return true
}

// takeChanges queues the streams that the meta group has changed since the last call.
func (rc *reconciler) takeChanges() {
	rc.backlog.Store(true)
	rc.changes.add(rc.c.Meta().TakeChanges())
}

// slowHookSubjects is the number of subjects above which a hook takes more than a few milliseconds to subscribe to
// them, or to unsubscribe.
const slowHookSubjects = 1000

// runHook calls a hook for a stream with that many subjects, and waits for it. A slow hook runs on another goroutine,
// and the reconciler serves the other accounts meanwhile. The hooks of one account thus still run in order.
func (rc *reconciler) runHook(hook func(*Stream), s *Stream, subjects int) {
	if subjects <= slowHookSubjects {
		hook(s)
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		hook(s)
	}()
	rc.busy = append(rc.busy, s.key.Account)
	rc.wake() // Streams may be queued already.
	defer func() {
		rc.busy = rc.busy[:len(rc.busy)-1]
		rc.wake() // The wake-ups that were consumed here also ask for a new round.
	}()
	for {
		select {
		case <-done:
			return
		case <-rc.kick:
		}
		if rc.takeChanges(); rc.c.Ctx.Err() == nil && rc.reconcileNext() {
			rc.wake()
		}
	}
}
