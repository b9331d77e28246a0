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

// OnPurge sets a function that is called before the engine commits a log entry that purges a key or the stream, is a secure
// delete, repeats one of those in a copy, or continues to erase retained values. fn must not block. Call OnPurge before Apply.
func (s *Stream) OnPurge(fn func(index uint64)) { s.onPurge = fn }

// PurgedThrough returns a log index by which the purge whose marker has that revision was complete. ok is false while the stream
// lacks the revision, or may still be erasing its retained values. Any goroutine may call it.
func (s *Stream) PurgedThrough(revision uint64) (index uint64, ok bool) {
	s.mu.RLock()
	defer s.mu.RUnlock()
	w := s.window.Load()
	return s.engine.Applied().Index, s.engine.State().LastSeq >= revision && (w == nil || !w.Erasing())
}

func (a *apply) reportPurge(index uint64) {
	w := a.s.window.Load()
	if a.s.onPurge != nil && (a.purged || len(a.purges) > 0 || w != nil && w.Erasing()) {
		a.s.onPurge(index)
	}
}
