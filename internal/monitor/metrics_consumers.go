package monitor

import (
	"slices"

	"github.com/cleatkv/cleat/internal/jetstream"
)

// watchersDetailed is how many watchers of a server have series of their own. Each has eight, under a random name.
const watchersDetailed = 100

// watcherLimit selects the oldest watchers of a server, so that a watcher keeps its series for as long as it lives.
type watcherLimit struct {
	newest  int64 // the creation time of the newest selected watcher
	ties    int   // how many more with that time are selected
	omitted int
}

func newWatcherLimit(accounts []*AccountDetail) *watcherLimit {
	var created []int64
	for _, a := range accounts {
		for i := range a.Streams {
			for _, c := range a.Streams[i].summaries {
				if c.Watcher {
					created = append(created, c.Created)
				}
			}
		}
	}
	if len(created) == 0 {
		return new(watcherLimit)
	}
	slices.Sort(created)
	n := min(len(created), watchersDetailed)
	older, _ := slices.BinarySearch(created, created[n-1])
	return &watcherLimit{newest: created[n-1], ties: n - older, omitted: len(created) - n}
}

// selects reports whether a consumer has series of its own. It must be called once for each.
func (l *watcherLimit) selects(c jetstream.ConsumerSummary) bool {
	if !c.Watcher || c.Created != l.newest {
		return !c.Watcher || c.Created < l.newest
	}
	l.ties--
	return l.ties >= 0
}
