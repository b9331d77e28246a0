package broker

// pendingMap holds a value for each reply subject that awaits a response, in order of insertion, so that the oldest can
// be evicted in constant time. The zero value is empty. It is not safe for concurrent use.
type pendingMap[V any] struct {
	entries        map[string]*pendingEntry[V]
	oldest, newest *pendingEntry[V]
}

type pendingEntry[V any] struct {
	key          string
	value        V
	older, newer *pendingEntry[V]
}

// get returns the value of a key, or nil.
func (m *pendingMap[V]) get(key string) *V {
	if e := m.entries[key]; e != nil {
		return &e.value
	}
	return nil
}

// put adds or replaces a key, which becomes the newest. If the map has limit other keys, put evicts the oldest one and
// the expired ones that follow it.
func (m *pendingMap[V]) put(key string, value V, limit int, expired func(*V) bool) {
	m.delete(key)
	if len(m.entries) >= limit {
		m.delete(m.oldest.key)
		for m.oldest != nil && expired(&m.oldest.value) {
			m.delete(m.oldest.key)
		}
	}
	if m.entries == nil {
		m.entries = make(map[string]*pendingEntry[V])
	}
	e := &pendingEntry[V]{key: key, value: value, older: m.newest}
	if m.newest != nil {
		m.newest.newer = e
	} else {
		m.oldest = e
	}
	m.entries[key], m.newest = e, e
}

func (m *pendingMap[V]) delete(key string) {
	e := m.entries[key]
	if e == nil {
		return
	}
	delete(m.entries, key)
	if e.older != nil {
		e.older.newer = e.newer
	} else {
		m.oldest = e.newer
	}
	if e.newer != nil {
		e.newer.older = e.older
	} else {
		m.newest = e.older
	}
}
