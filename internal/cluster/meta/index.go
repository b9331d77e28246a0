package meta

import (
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
)

// index summarizes the existing streams, so that a request about one does not have to scan them all. It depends only on
// the current streams, not on the commands that produced them.
type index struct {
	accounts map[string]*accountIndex // only accounts that have streams
	load     map[uint64]int           // see Machine.Load
	servers  map[uint64]tiers         // the streams with a replica on each server
	newest   *Stream                  // by Created; nil if it must be recomputed
}

type accountIndex struct {
	streams  []*Stream                 // sorted by name
	mirrors  map[string][]*Stream      // by the name of their origin in this account
	reserved map[api.StorageKind]int64 // sums of MaxBytes
	tiers    tiers
	subjects subject.Trie[string] // names of streams
}

func newIndex() index {
	return index{accounts: make(map[string]*accountIndex), load: make(map[uint64]int), servers: make(map[uint64]tiers)}
}

// replace updates the index when a stream changes. Either version may be nil.
func (x *index) replace(old, now *Stream) {
	// Most updates keep the subjects. The new version is counted first, so that the account's index stays.
	subjects := old == nil || now == nil || !slices.Equal(old.Config.Subjects, now.Config.Subjects)
	if now != nil {
		x.count(now, 1, subjects)
	}
	if old != nil {
		x.count(old, -1, subjects)
	}
	switch {
	case x.newest == nil:
	case now != nil && now.Created >= x.newest.Created:
		x.newest = now
	case old == x.newest:
		x.newest = nil
	}
}

// count adds a stream to the totals if sign is 1, and subtracts it if sign is -1. Its subjects are included only if
// subjects is set.
func (x *index) count(s *Stream, sign int, subjects bool) {
	a := x.accounts[s.Account]
	if a == nil {
		a = &accountIndex{reserved: make(map[api.StorageKind]int64), tiers: make(tiers), mirrors: make(map[string][]*Stream)}
		x.accounts[s.Account] = a
	}
	a.reserved[s.Config.Storage] += int64(sign) * max(0, s.Config.MaxBytes)
	a.tiers.add(&s.Config, sign)
	for _, pattern := range s.Config.Subjects {
		if !subjects {
			break
		}
		if sign > 0 {
			a.subjects.Insert(pattern, "", s.Config.Name)
		} else {
			a.subjects.Remove(pattern, "", s.Config.Name)
		}
	}
	if of := s.Config.Mirror; of != nil && of.External == nil {
		a.mirrors[of.Name] = listed(a.mirrors[of.Name], s, sign)
		if len(a.mirrors[of.Name]) == 0 {
			delete(a.mirrors, of.Name)
		}
	}
	a.streams = listed(a.streams, s, sign)
	if len(a.streams) == 0 {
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

// listed adds a stream to a list that is sorted by name if sign is 1, and removes it if sign is -1. A new version is
// added after the old one, which replace removes next.
func listed(list []*Stream, s *Stream, sign int) []*Stream {
	i, found := slices.BinarySearchFunc(list, s.Config.Name, func(s *Stream, name string) int { return strings.Compare(s.Config.Name, name) })
	if sign < 0 {
		return slices.Delete(list, i, i+1)
	}
	if found {
		i++
	}
	return slices.Insert(list, i, s)
}

// Mirrors returns the mirrors that a stream has in its own account, sorted by name.
func (m *Machine) Mirrors(origin Key) []*Stream {
	m.mu.RLock()
	defer m.mu.RUnlock()
	if a := m.mu.index.accounts[origin.Account]; a != nil {
		return slices.Clone(a.mirrors[origin.Name])
	}
	return nil
}

// newestOf returns the most recently created stream, or nil if there is none.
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

// others summarizes the account's streams, leaving out the one that the configuration c describes. It returns their
// number, the bytes that they reserve in the same kind of storage, and whether their subjects overlap c.Subjects. The
// caller holds the lock.
func (m *Machine) others(account string, c *api.StreamConfig, b *subject.Budget) (streams int, reserved int64, overlap bool) {
	a := m.mu.index.accounts[account]
	if a == nil {
		return 0, 0, false
	}
	streams, reserved = len(a.streams), a.reserved[c.Storage]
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

// Load counts the replicas on each server. A stream's first replica counts double, because it is the preferred leader.
func (m *Machine) Load() map[uint64]int {
	m.mu.RLock()
	defer m.mu.RUnlock()
	return maps.Clone(m.mu.index.load)
}
