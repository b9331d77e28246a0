package backup

import (
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
)

// sourcePositions holds how far each source of a stream has copied its origin, by api.StreamSource.Key. Without them, a
// restored stream would copy its origins' old values over its own newer ones.
type sourcePositions map[string]api.SourcePosition

// positionsIn returns the positions that a server reports.
func positionsIn(info *api.StreamInfo) sourcePositions {
	all := sourcePositions{}
	for i, s := range info.Sources {
		if s.Position != nil && len(info.Sources) == len(info.Config.Sources) {
			all[info.Config.Sources[i].Key()] = *s.Position
		}
	}
	return all
}

// sourceReplay works out the positions at a restore point. Each data file records those at its end. Within a file, they
// follow from the headers of the copied messages.
type sourceReplay struct {
	positions sourcePositions
	unknown   bool // the last file read has no positions
}

// copied advances a position past a message of f that precedes the restore point.
func (r *sourceReplay) copied(f *file, m *storage.Message) {
	parts := strings.Split(string(header.Get(m.Header, header.StreamSource)), " ")
	if len(parts) < 4 {
		return
	}
	key := parts[0] + " " + parts[2] + " " + parts[3]
	seq, err := strconv.ParseUint(parts[1], 10, 64)
	switch end, recorded := f.Sources[key]; {
	case err != nil:
	case !recorded:
		r.positions[key] = api.SourcePosition{Origin: api.OriginUnknown, Revision: seq}
	case seq <= end.Revision:
		end.Revision = seq
		r.positions[key] = end
	}
}

// finish ends a file. whole is true if all of its messages precede the restore point.
func (r *sourceReplay) finish(f *file, whole bool) {
	r.unknown = len(f.Sources) == 0
	if whole {
		maps.Copy(r.positions, f.Sources)
	}
}

// copiesFirst moves each job ahead of the jobs of its sources. Otherwise an empty stream that is to be replaced would
// copy from its restored origin, and no longer be empty.
func copiesFirst(jobs []*job) (sorted []*job) {
	for len(jobs) > 0 {
		origins := map[string]bool{}
		for _, j := range jobs {
			for _, s := range j.config.Sources {
				origins[s.Name] = true
			}
		}
		var rest []*job
		for _, j := range jobs {
			if origins[j.config.Name] {
				rest = append(rest, j)
			} else {
				sorted = append(sorted, j)
			}
		}
		if len(rest) == len(jobs) { // They form a cycle.
			break
		}
		jobs = rest
	}
	return slices.Concat(sorted, jobs)
}
