package delivery

import (
	"slices"
	"time"
)

// reconnectGrace is how long a lost watcher counts toward the consumer limit although its client is not subscribed. It
// is the default inactive threshold, for which the watcher would also have outlived its client without a failover.
const reconnectGrace = 5 * time.Second

// Creation describes a consumer that is about to be created in a stream or account with max_consumers.
type Creation struct {
	Name       string
	AccountMax int      // the account's max_consumers
	Elsewhere  int      // the stream's consumers on other servers
	Silent     []uint64 // the servers with a replica that did not report their consumers
	Resumes    bool     // it continues a watch, so its client may have abandoned a lost watcher
}

// Reserve counts a new consumer against the limit, together with the consumers on other servers and the watchers that
// are about to fail over. A failover is never refused, so those watchers must keep their places. If ok is true,
// CreateLocal and CreateReplicated accept the consumer until the caller calls release.
func (s *Set) Reserve(c Creation) (release func(), ok bool) {
	// The lost watchers are counted first, because a recreated one joins the set before it stops being lost.
	if !s.reserve(c.Name, c.AccountMax, c.Elsewhere+s.svc.failover.awaited(s, c)) {
		return nil, false
	}
	return func() { s.unreserve(c.Name) }, true
}

// Ended reports whether the set has ended its consumers for good. When a server shuts down, its watchers still exist for
// their clients, so it must not report to the leader that it has none.
func (s *Set) Ended() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.closed
}

// awaited returns the number of a stream's watchers that are on a silent server, or are lost and likely to be recreated.
// Other lost watchers are remembered for minutes, and must not block new consumers for that long. f is nil before the
// service is started.
func (f *failover) awaited(s *Set, c Creation) (count int) {
	if f == nil {
		return 0
	}
	type lostWatcher struct {
		name, client string
		since        time.Time
	}
	var lost []lostWatcher
	key := streamKey{s.group.Account(), s.group.Name()}
	limit, _ := s.limit(c.AccountMax)
	free := limit - s.Len() - c.Elsewhere
	f.mu.Lock()
	known := f.byStream[key]
	if len(known) < free/2 || f.lost == 0 && len(c.Silent) == 0 {
		known = nil // They cannot change the outcome, so the scan is saved.
	}
	for name, w := range known { // order: a count
		switch {
		case name == c.Name:
		case !w.lost.IsZero():
			state := w.state()
			lost = append(lost, lostWatcher{name, state.clientAddress(), w.lost})
		case slices.Contains(c.Silent, w.server):
			count++
		}
	}
	f.mu.Unlock()
	for _, w := range lost {
		if s.Get(w.name) == nil && (!c.Resumes && time.Since(w.since) < reconnectGrace || s.binds(w.client, "")) {
			count++
		}
	}
	return count
}

type streamKey struct{ account, stream string }

// streamIndex holds remote watchers by stream and name, so that a creation does not scan those of other streams.
type streamIndex map[streamKey]map[string]*remoteWatcher

func (x *streamIndex) add(k watcherKey, w *remoteWatcher) {
	key := streamKey{k.account, k.stream}
	if *x == nil {
		*x = make(streamIndex)
	}
	if (*x)[key] == nil {
		(*x)[key] = make(map[string]*remoteWatcher)
	}
	(*x)[key][k.name] = w
}

func (x *streamIndex) remove(k watcherKey) {
	key := streamKey{k.account, k.stream}
	delete((*x)[key], k.name)
	if len((*x)[key]) == 0 {
		delete(*x, key)
	}
}
