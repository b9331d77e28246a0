package meta

import (
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/subject"
)

// loopStepsMax bounds the search for a cycle among the streams that copy from each other as mirrors or sources. A
// configuration that needs more steps is refused.
const loopStepsMax = 100_000

// loops reports whether a message of the stream c could be copied back into it through mirrors or sources. Streams may
// still copy from each other, as in an active-active pair, if no subject passes all the filters along the cycle.
func loops(streams map[Key]*Stream, account string, c *api.StreamConfig, b *subject.Budget) bool {
	steps := 0
	// path holds the streams visited so far. filters holds the subject filters of each mirror or source on that path. A
	// subject transform clears filters, because filters before and after it apply to different subjects.
	var search func(at *api.StreamConfig, path []string, filters [][]string) bool
	search = func(at *api.StreamConfig, path []string, filters [][]string) bool {
		for _, o := range at.Origins() {
			if !b.Spend(1 + len(o.SubjectTransforms) + len(path)) {
				return true
			}
			if o.External != nil {
				continue
			}
			steps++
			if steps > loopStepsMax {
				return true
			}
			after := filters
			if at.SubjectTransform != nil || slices.ContainsFunc(o.SubjectTransforms, func(t api.SubjectTransform) bool { return t.Destination != "" }) {
				after = nil
			}
			own := o.Filters()
			if slices.ContainsFunc(after, func(other []string) bool { return !b.AnyOverlap(own, other) }) {
				continue
			}
			if o.Name == c.Name {
				return true
			}
			origin := streams[Key{account, o.Name}]
			if origin != nil && !slices.Contains(path, o.Name) &&
				search(&origin.Config, append(slices.Clip(path), o.Name), append(slices.Clip(after), own)) {
				return true
			}
		}
		return false
	}
	return search(c, nil, nil)
}

// takesOwnSubjects reports whether the mirror or source o may copy messages on subjects that the stream c itself
// listens on.
func takesOwnSubjects(c *api.StreamConfig, o *api.StreamSource, b *subject.Budget) bool {
	return o == c.Mirror || o.FilterSubject == "" && len(o.SubjectTransforms) == 0 || b.AnyOverlap(c.Subjects, o.Filters())
}
