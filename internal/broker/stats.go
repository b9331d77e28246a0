package broker

import "sync/atomic"

// counters count the use of the subscription tries of all accounts.
type counters struct{ inserts, removes, lookups atomic.Uint64 }

// SubscriptionCounts returns the number of subscriptions added, of subscriptions removed, and of subscriber lookups for
// messages.
func (b *Broker) SubscriptionCounts() (inserts, removes, lookups uint64) {
	return b.counters.inserts.Load(), b.counters.removes.Load(), b.counters.lookups.Load()
}
