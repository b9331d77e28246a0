package broker

import (
	"strings"
	"sync/atomic"
)

// watch follows the interest in one subject. Changes raise dirty; the goroutine that raises it from zero
// looks and reports until nobody raised it meanwhile. So reports never overlap, the last one is
// always the present state, and fn may itself subscribe, unsubscribe or cancel.
type watch struct {
	account *Account
	subject string
	queue   string
	has     func(subj, queue string) bool
	fn      func(has bool)
	doubt   func() // see WatchDeliveries; may be nil
	dirty   atomic.Int64
	last    bool // Owned by the goroutine that runs report.
	gone    atomic.Bool
}

// WatchInterest calls fn on each change of Interest(subj, queue) until cancel. No lock of the
// broker is held meanwhile; fn runs on the goroutine that subscribed or unsubscribed and must not
// block. A call that began before cancel may still end after it. To know the state to begin with,
// ask Interest after WatchInterest.
func (a *Account) WatchInterest(subj, queue string, fn func(has bool)) (cancel func()) {
	return a.watch(&watch{account: a, subject: subj, queue: queue, has: a.Interest, fn: fn})
}

// WatchDeliveries is WatchInterest for Binds or BindsOrStores. It also calls doubt when a subscriber may have missed messages
// to the subject: it has subscribed again, or a message to another server was dropped. Interest need not change then, because a client's
// new subscription can arrive before its old one ends. doubt must neither block nor call the broker.
func (a *Account) WatchDeliveries(subj, queue string, binds func(subj, queue string) bool, fn func(has bool), doubt func()) (cancel func()) {
	return a.watch(&watch{account: a, subject: subj, queue: queue, has: binds, fn: fn, doubt: doubt})
}

func (a *Account) watch(w *watch) (cancel func()) {
	w.dirty.Store(1) // Holds reports back until the first state is known.
	a.watches.Insert(w.subject, "", w)
	w.last = w.has(w.subject, w.queue)
	w.report(1)
	return func() {
		if !w.gone.Swap(true) {
			a.watches.Remove(w.subject, "", w)
		}
	}
}

// report looks until every raise seen so far is accounted for; seen is what the caller knows of.
func (w *watch) report(seen int64) {
	for {
		if has := w.has(w.subject, w.queue); has != w.last {
			w.last = has
			if !w.gone.Load() {
				w.fn(has)
			}
		}
		if seen = w.dirty.Add(-seen); seen == 0 {
			return
		}
	}
}

func (a *Account) interestChanged(subj string) {
	if a.watches.Len() == 0 {
		return
	}
	var mine []*watch
	a.watches.Overlapping(subj, func(w *watch) {
		if w.dirty.Add(1) == 1 {
			mine = append(mine, w)
		}
	})
	for _, w := range mine {
		w.report(1)
	}
}

// DoubtDeliveries reports that the subscribers of a subject or pattern may have missed messages; see WatchDeliveries. It
// ignores patterns that end in ">", which observe other clients' traffic. Remote.Forward may call it.
func (a *Account) DoubtDeliveries(pattern string) {
	if a.watches.Len() == 0 || strings.HasSuffix(pattern, ">") {
		return
	}
	a.watches.Overlapping(pattern, func(w *watch) {
		if w.doubt != nil {
			w.doubt()
		}
	})
}
