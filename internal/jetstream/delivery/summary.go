package delivery

import (
	"cmp"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
)

// Summary is what the metrics need to count a consumer. It is much cheaper than its info, and a server can have a fleet of
// watchers.
type Summary struct {
	Consumer interface{ Info() *api.ConsumerInfo }
	Created  int64 // in Unix nanoseconds

	Watcher bool // it is not durable, and needs no acknowledgements
	Active  bool // it is a watcher whose client is subscribed, or waits for a pull request
}

// Summaries describes the consumers in no particular order, except for the direct ones of mirrors and sources.
func (s *Set) Summaries() []Summary {
	all := s.unsorted()
	summaries := make([]Summary, 0, len(all))
	for _, c := range all {
		c.mu.Lock()
		if cfg := c.machine.Config(); !cfg.Direct {
			watcher := cfg.Durable == "" && !c.acknowledged
			summaries = append(summaries, Summary{c, c.created, watcher, watcher && c.machine.HasClient(s.binds)})
		}
		c.mu.Unlock()
	}
	return summaries
}

// ListReplicated is List for the consumers that are recorded in the stream's log.
func (s *Set) ListReplicated() []*Consumer {
	return sortedByName(slices.DeleteFunc(s.unsorted(), func(c *Consumer) bool { return !c.replicated }))
}

func (s *Set) unsorted() []*Consumer {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.AppendSeq(make([]*Consumer, 0, len(s.all)), maps.Values(s.all)) // order: the callers sort or count
}

func sortedByName(list []*Consumer) []*Consumer {
	slices.SortFunc(list, func(a, b *Consumer) int { return cmp.Compare(a.name, b.name) })
	return list
}
