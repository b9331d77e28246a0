package meta

import (
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
)

// index has what creating a stream needs to know of all others. It follows from the streams alone, whatever led to them.
type index struct {
	accounts map[string]*accountIndex // those that have streams
	load     map[uint64]int           // see Machine.Load
	servers  map[uint64]tiers         // the streams with a replica on each server
	newest   *Stream                  // by Created; nil if it has to be searched for
}

type accountIndex struct {
	streams  int
	reserved map[api.StorageKind]int64 // sums of MaxBytes
	tiers    tiers
	subjects subject.Trie[string] // names of streams
}

func newIndex() index {
	return index{accounts: make(map[string]*accountIndex), load: make(map[uint64]int), servers: make(map[uint64]tiers)}
}

// replace takes one version of a stream for another. Either may be nil.
func (x *index) replace(old, now *Stream) {
	if old != nil {
		x.count(old, -1)
	}
	if now != nil {
		x.count(now, 1)
	}
	switch {
	case x.newest == nil:
	case now != nil && now.Created >= x.newest.Created:
		x.newest = now
	case old == x.newest:
		x.newest = nil
	}
}

// count adds a stream with sign 1, and takes it away with -1.
func (x *index) count(s *Stream, sign int) {
	a := x.accounts[s.Account]
	if a == nil {
		a = &accountIndex{reserved: make(map[api.StorageKind]int64), tiers: make(tiers)}
		x.accounts[s.Account] = a
	}
	a.reserved[s.Config.Storage] += int64(sign) * max(0, s.Config.MaxBytes)
	a.tiers.add(&s.Config, sign)
	for _, pattern := range s.Config.Subjects {
		if sign > 0 {
			a.subjects.Insert(pattern, "", s.Config.Name)
		} else {
			a.subjects.Remove(pattern, "", s.Config.Name)
		}
	}
	if a.streams += sign; a.streams == 0 {
		delete(x.accounts, s.Account)
	}
	for i, r := range s.Members() {
		if x.servers[r.Server] == nil {
			x.servers[r.Server] = make(tiers)
		}
		x.servers[r.Server].add(&s.Config, sign)
		x.load[r.Server] += sign
		if i == 0 {
			x.load[r.Server] += sign
		}
	}
}

// newestOf gives the stream that was created last, nil if there is none.
func (x *index) newestOf(all map[Key]*Stream) *Stream {
	if x.newest == nil {
		for _, s := range all { // order: the latest
			if x.newest == nil || s.Created > x.newest.Created {
				x.newest = s
			}
		}
	}
	return x.newest
}

// others sums up the account's streams that have another name than c: their number, the bytes that they reserve in its kind of
// storage, and whether they share a subject with it. The caller holds the lock.
func (m *Machine) others(account string, c *api.StreamConfig, b *subject.Budget) (streams int, reserved int64, overlap bool) {
	a := m.mu.index.accounts[account]
	if a == nil {
		return 0, 0, false
	}
	streams, reserved = a.streams, a.reserved[c.Storage]
	if own := m.mu.streams[Key{account, c.Name}]; own != nil {
		streams--
		if own.Config.Storage == c.Storage {
			reserved -= max(0, own.Config.MaxBytes)
		}
		if b != nil && slices.Equal(own.Config.Subjects, c.Subjects) {
			return streams, reserved, false // They were checked, perhaps without a budget.
		}
	}
	for _, pattern := range c.Subjects {
		a.subjects.OverlappingWithin(b, pattern, func(name string) { overlap = overlap || name != c.Name })
	}
	return streams, reserved, overlap
}

// Load counts the replicas on each server. The first of a stream, which is to lead it, counts double.
func (m *Machine) Load() map[uint64]int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return maps.Clone(m.mu.index.load)
}
