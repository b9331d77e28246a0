package routes

import (
	"cmp"
	"slices"
)

// Subscription is interest that another server has announced.
type Subscription struct{ Account, Subject, Queue string }

// CountSubscriptions returns the number of subscriptions that a server has announced.
func (r *Routes) CountSubscriptions(server uint64) (n int) {
	r.withFar(server, func(f *far) { n = len(f.subs) })
	return n
}

// Subscriptions lists the subscriptions that a server has announced, ordered by account and subject.
func (r *Routes) Subscriptions(server uint64) (all []Subscription) {
	r.withFar(server, func(f *far) {
		for i := range f.subs { // order: sorted below
			all = append(all, Subscription{i.account, i.subject, i.queue})
		}
	})
	slices.SortFunc(all, func(a, b Subscription) int {
		return cmp.Or(cmp.Compare(a.Account, b.Account), cmp.Compare(a.Subject, b.Subject), cmp.Compare(a.Queue, b.Queue))
	})
	return all
}

// withFar locks the record of a peer's subscriptions and passes it to fn. It does nothing if the peer is unknown.
func (r *Routes) withFar(server uint64, fn func(*far)) {
	r.mu.Lock()
	f := r.far[server]
	r.mu.Unlock()
	if f != nil {
		f.mu.Lock()
		defer f.mu.Unlock()
		fn(f)
	}
}
