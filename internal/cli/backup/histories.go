package backup

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// A restore chooses a stream's latest history, which may be the empty bucket that a program declared after a mistaken
// delete. Each head therefore lists the histories in its chain, so that the earlier ones can be named cheaply.

// historyEnd is the last state of one history of a stream in a chain of backups.
type historyEnd struct {
	ID        string    `json:"id"`
	Parent    string    `json:"parent,omitempty"`
	To        time.Time `json:"to"`
	Revision  uint64    `json:"revision"`
	Messages  uint64    `json:"messages"`
	Bytes     uint64    `json:"bytes"`
	Estimated bool      `json:"estimated,omitempty"` // the sizes are those of the data files, with superseded revisions
	Abandoned bool      `json:"abandoned,omitempty"` // the stream lost writes and continued with the same ID
}

// historyEnds lists the histories of each stream, oldest first.
type historyEnds map[string][]historyEnd

const (
	historiesKept = 100    // for each stream in a head
	oldManifests  = 10_000 // read to find the histories in the backups of releases up to 0.4
)

// add records the latest state of a stream. diverged is true if it does not continue the previous one.
func (all historyEnds) add(name string, e historyEnd, diverged bool) {
	list := all[name]
	if n := len(list) - 1; n >= 0 {
		list[n].Abandoned = diverged
		if list[n].Revision == 0 || list[n].ID == e.ID && !diverged {
			list = list[:n]
		}
	}
	all[name] = append(list[max(0, len(list)+1-historiesKept):], e)
}

// ends derives the histories of a chain from its manifests.
func (t *timeline) ends() historyEnds {
	all := historyEnds{}
	for name, segments := range t.segments {
		for _, s := range segments {
			e := historyEnd{ID: s.History.OrFirst(s.Created).ID, To: s.through, Revision: s.last, Estimated: true}
			for _, f := range (&point{segment: s}).files() {
				e.Messages, e.Bytes = e.Messages+f.Messages, e.Bytes+uint64(f.Size)
			}
			all.add(name, e, false)
		}
	}
	return all
}

// savedHistory is a history with the backup that has most of it.
type savedHistory struct {
	historyEnd
	head *head
}

// histories returns the histories of each stream in the target, oldest first.
func (s *Store) histories(ctx context.Context, c *catalog) map[string][]savedHistory {
	all, budget, covered := map[string][]savedHistory{}, oldManifests, map[string]bool{}
	for _, h := range c.committed() {
		if covered[h.ID] {
			continue
		}
		ends, chain, manifests := h.Histories, c.chain(h), 0
		for _, link := range chain {
			covered[link.ID], manifests = true, manifests+link.Manifests
		}
		if ends == nil && len(h.Streams) > 0 {
			if budget <= 0 { // Settle for the start of the chain.
				h = new(*chain[len(chain)-1])
				h.Manifests, h.Idle = 1, time.Time{}
			}
			budget -= manifests
			if line, err := s.timeline(ctx, c, h); err == nil { // Verify reports a backup that cannot be read.
				ends = line.ends()
			}
		}
		for name, list := range ends {
			for _, e := range list {
				all[name] = append(all[name], savedHistory{e, h})
			}
		}
	}
	for name, list := range all {
		all[name] = mergeHistories(list)
	}
	return all
}

// mergeHistories keeps only the latest state of each history.
func mergeHistories(list []savedHistory) (merged []savedHistory) {
	slices.SortStableFunc(list, func(a, b savedHistory) int { return a.To.Compare(b.To) })
	for _, e := range list {
		merged = append(slices.DeleteFunc(merged, func(old savedHistory) bool {
			wentBack := e.Revision < old.Revision && e.head.Started.After(old.To)
			return old.ID == e.ID && old.head.Owner == e.head.Owner && !old.Abandoned && !wentBack
		}), e)
	}
	return merged
}

// precedes reports whether e is an earlier history, with data, of the stream that later belongs to.
func (e *savedHistory) precedes(later savedHistory) bool {
	return e.Revision > 0 && e.To.Before(later.To) && (e.head.Owner == later.head.Owner || e.ID == later.Parent)
}

// EarlierHistory is a history of a stream that a restore does not choose by default.
type EarlierHistory struct {
	Stream    string    `json:"stream"`
	History   string    `json:"history"`
	Backup    string    `json:"backup"`
	To        time.Time `json:"to"`
	Messages  uint64    `json:"messages"`
	Bytes     uint64    `json:"bytes"`
	Estimated bool      `json:"estimated"` // the sizes are those of the backup's files
	Command   string    `json:"command"`   // restores it
}

func (e EarlierHistory) String() string {
	size := cli.Plural(int(e.Messages), "message") + ", " + cli.Bytes(e.Bytes)
	if e.Estimated {
		size = "up to " + size + " in the backup"
	}
	return fmt.Sprintf("%s has an earlier history, until %s (%s); restore it with: %s",
		kv.Label(e.Stream), e.To.UTC().Format(time.RFC3339), size, e.Command)
}

// describe returns a history with the command that restores it: in place if the stream's latest history was never
// written to, and under a new name otherwise.
func (s *Store) describe(c *catalog, name string, e, latest savedHistory) EarlierHistory {
	args, short := []string{"--stream", name}, name
	if bucket, ok := kv.BucketName(name); ok {
		args, short = []string{"--bucket", bucket}, bucket
	}
	if len(c.of(e.head.Owner).heads) < len(c.heads) {
		args = append(args, "--from", e.head.Owner.String())
	}
	args = append(args, "--backup", e.head.ID)
	if e.head.Follow {
		args = append(args, "--to-time", Timestamp(e.To))
	}
	if !kv.ValidBucket(short) {
		short = "restored"
	}
	if latest.Revision == 0 {
		args = append(args, "--replace-empty")
	} else {
		args = append(args, "--as", short+strings.Replace(e.To.UTC().Format("-20060102-150405.000"), ".", "", 1))
	}
	return EarlierHistory{Stream: name, History: e.ID, Backup: e.head.ID, To: e.To, Messages: e.Messages, Bytes: e.Bytes,
		Estimated: e.Estimated, Command: cli.Words(slices.Concat(s.RestoreCommand, args)...)}
}

// earlierByBackup returns the histories that have a successor, by the ID of the backup that restores them.
func (s *Store) earlierByBackup(ctx context.Context, c *catalog) map[string][]EarlierHistory {
	all, found := s.histories(ctx, c), map[string][]EarlierHistory{}
	for _, name := range slices.Sorted(maps.Keys(all)) {
		list := all[name]
		for _, e := range list {
			if slices.ContainsFunc(list, e.precedes) {
				found[e.head.ID] = append(found[e.head.ID], s.describe(c, name, e, list[len(list)-1]))
			}
		}
	}
	return found
}

// noteEarlier names the histories that precede each restore point. It warns if they have writes that the point lacks.
func (s *Store) noteEarlier(ctx context.Context, c *catalog, points []*point, o *RestoreOptions) {
	all := s.histories(ctx, c)
	for _, p := range points {
		h, list := p.segment.History.OrFirst(p.segment.Created), all[p.name]
		chosen := savedHistory{historyEnd{Parent: h.Parent, To: p.asOf}, c.find(p.backup)}
		for _, e := range list {
			if !e.precedes(chosen) || e.ID == h.ID && !e.To.Before(p.segment.Time) {
				continue
			}
			earlier, level := s.describe(c, p.name, e, list[len(list)-1]), "warning: "
			if e.ID != h.ID && h.Continues(e.ID, e.Revision) {
				level = ""
			}
			p.earlier = append(p.earlier, earlier)
			o.Notify(level + earlier.String())
		}
	}
}
