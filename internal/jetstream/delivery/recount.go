package delivery

import "sync"

// lenObservers are the servers that rely on the number of a set's consumers.
type lenObservers struct {
	mu       sync.Mutex // held during the calls, so that no change is acknowledged before they have been made
	byServer map[uint64]func()
}

// NotifyOfLen has changed called once, after the next change of Len or the end of the set, and before the reply to the
// request that caused it. It replaces the server's previous function. changed must not block.
func (s *Set) NotifyOfLen(server uint64, changed func()) {
	o := &s.lenObservers
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.byServer == nil {
		o.byServer = make(map[uint64]func())
	}
	o.byServer[server] = changed
}

func (o *lenObservers) notify() {
	o.mu.Lock()
	defer o.mu.Unlock()
	for _, changed := range o.byServer { // order: the servers are independent
		changed()
	}
	clear(o.byServer)
}
