package stream

import (
	"fmt"
	"slices"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
)

// Observer follows the messages of a stream that match its filters, so that it can keep exact
// counts without ever counting again.
//
// One change of the stream is one log entry. The observer is called once for it, right after it took effect, if any of its
// messages was stored or removed. No View runs meanwhile. The calls come from the goroutine that applies; they must be short,
// and must not call back into the Stream.
type Observer interface {
	// Changed gives the events in the order in which they happened. r shows the stream after all of them. Neither may be kept.
	Changed(r storage.Reader, events []Event)

	// Replaced says that the whole state was replaced by a snapshot: count again.
	Replaced(r storage.Reader)
}

// Event is one message stored, removed from the engine, or withdrawn from the change log.
type Event struct {
	Seq       uint64
	Subject   string
	Removed   bool
	Withdrawn bool   // only on streams with a change log
	Visible   bool   // see Entry
	Dropped   bool   // see changelog.KeyRemoval
	Expiry    uint32 // of a withdrawn change; see changelog.Withdrawal
	PurgedBy  uint64 // likewise
	Entry     uint64 // not 0 for a removal that the feed reports; see changelog.KeyRemoval
}

// observers is the set of registered observers, found by subject. Those with the same filters share one audience, so that the
// work for each message does not grow with the number of watchers of a bucket.
type observers struct {
	all       map[Observer]seat
	audiences map[string]*audience // by key
	trie      subject.Trie[*audience]
	match     subject.Result[*audience] // reused
	touched   []*audience               // by the change in progress
	purges    purgeObservers
	count     atomic.Int32 // of all, for readers without the stream's lock

	changes recorder // feeds the change log, before any observer is called
}

// audience is the observers of one list of filters.
type audience struct {
	key      string
	filters  []string
	excluded subject.Set
	members  []Observer
	events   []Event // of the change in progress
}

// seat is where an observer is among the members of its audience.
type seat struct {
	audience *audience
	index    int
}

// eventsKept bounds the memory that an audience keeps between changes: a purge may have millions of events.
const eventsKept = 256

// Observe registers o for the messages that match one of the filters (none: every message) and
// calls create, in the same moment, with the state that o's first event will follow. create may
// read r but not keep it. With an error o is not registered, and what create has read is worthless.
func (s *Stream) Observe(o Observer, filters []string, create func(r storage.Reader)) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if create != nil {
		create(s.lockedReader())
	}
	if err := s.engine.Err(); err != nil {
		return err
	}
	s.observers.add(o, filters)
	return nil
}

// Unobserve ends o's registration; no call is made to o afterwards.
func (s *Stream) Unobserve(o Observer) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.observers.remove(o)
}

// Observed reports whether any observer is registered. It takes no lock.
func (s *Stream) Observed() bool { return s.observers.count.Load() > 0 }

// View runs fn while no change takes effect: what fn reads in several steps belongs together, and
// observers are not called meanwhile. Several views run at the same time. fn must be short (see LockedVisitsMax) and
// must not call back into the Stream. With an error what fn has read is worthless.
func (s *Stream) View(fn func(r storage.Reader)) error {
	s.mu.RLock()
	defer s.mu.RUnlock()
	fn(s.lockedReader())
	return s.engine.Err()
}

// NextSeq is NextOf without loading the message. It takes no lock.
func (s *Stream) NextSeq(filters []string, from uint64) (seq uint64, ok bool, err error) {
	seq, _, ok = s.engine.NextSeq(filters, from)
	return seq, ok, s.engine.Err()
}

// Freeze holds on to the stream as it is now, or, called by what Observe or View runs, as that sees it. The
// caller releases it.
func (s *Stream) Freeze() storage.Frozen { return s.engine.Freeze() }

func (s *observers) add(o Observer, filters []string) {
	if s.all == nil {
		s.all, s.audiences = make(map[Observer]seat), make(map[string]*audience)
	}
	s.remove(o)
	s.purges.add(o)
	if len(filters) == 0 {
		filters = []string{">"}
	}
	key := fmt.Sprintf("%q", filters)
	a := s.audiences[key]
	if a == nil {
		include, exclude := subject.SplitFilters(slices.Clone(filters))
		a = &audience{key: key, filters: include, excluded: subject.NewSet(exclude)}
		s.audiences[key] = a
		for _, f := range a.filters {
			s.trie.Insert(f, "", a)
		}
	}
	s.all[o] = seat{a, len(a.members)}
	s.count.Add(1)
	a.members = append(a.members, o)
}

func (s *observers) remove(o Observer) {
	at, ok := s.all[o]
	if !ok {
		return
	}
	a, last := at.audience, len(at.audience.members)-1
	a.members[at.index] = a.members[last]
	s.all[a.members[last]] = at
	a.members = slices.Delete(a.members, last, last+1)
	delete(s.all, o)
	s.count.Add(-1)
	delete(s.purges, o)
	if last > 0 {
		return
	}
	delete(s.audiences, a.key)
	for _, f := range a.filters {
		s.trie.Remove(f, "", a)
	}
}

// tell delivers the events of one change.
func (s *observers) tell(r storage.Reader, events []Event) {
	events = s.changes.commit(r, events)
	if len(s.all) == 0 {
		return
	}
	for _, e := range events {
		s.trie.Match(e.Subject, &s.match)
		for _, list := range s.match.Plain {
			for _, a := range list {
				if a.excluded.Match(e.Subject) {
					continue
				}
				if len(a.events) == 0 {
					s.touched = append(s.touched, a)
				} else if a.events[len(a.events)-1] == e {
					continue // The subject matches several filters.
				}
				a.events = append(a.events, e)
			}
		}
	}
	for _, a := range s.touched {
		for _, o := range a.members {
			o.Changed(r, a.events)
		}
		if a.events = a.events[:0]; cap(a.events) > eventsKept {
			a.events = nil
		}
	}
	clear(s.touched)
	s.touched = s.touched[:0]
}

// replaced tells all observers to recount.
func (s *observers) replaced(r storage.Reader) {
	s.changes.reset(r)
	for o := range s.all { // order: each keeps its own count
		o.Replaced(r)
	}
}

// WrittenBytes returns the size of the messages that this replica has stored since it was opened, including those that
// are gone again.
func (s *Stream) WrittenBytes() uint64 { return s.written.Load() }
