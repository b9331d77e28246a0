package stream

import "github.com/cleatkv/cleat/internal/storage"

// PurgeObserver is an Observer that can ask to be notified of every purge, even one that removes none of the messages
// that it observes.
type PurgeObserver interface {
	// FollowsPurges reports whether the observer wants calls of Purged. It is called once, when the observer is
	// registered.
	FollowsPurges() bool
	// Purged reports a purge of the subjects that match filter, or of the whole stream if filter is empty. It is called
	// after Observer.Changed, and the same restrictions apply.
	Purged(r storage.Reader, filter string)
}

// purgeObservers holds the observers that follow purges. They are kept separately from the other observers, so that the
// cost of a purge does not grow with the number of watchers.
type purgeObservers map[Observer]PurgeObserver

func (s *purgeObservers) add(o Observer) {
	if p, ok := o.(PurgeObserver); ok && p.FollowsPurges() {
		if *s == nil {
			*s = make(purgeObservers)
		}
		(*s)[o] = p
	}
}

// notify reports the purges of one change.
func (s purgeObservers) notify(r storage.Reader, filters []string) {
	for _, filter := range filters {
		for _, p := range s { // order: each keeps its own position
			p.Purged(r, filter)
		}
	}
}
