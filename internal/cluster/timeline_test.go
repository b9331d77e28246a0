package cluster

import (
	"math/rand/v2"
	"testing"
)

// A timeline covers all progress that it has reported. A copy covers nothing that was reported after the copy was
// taken, however long it runs.
func TestTimelineCoversItsOwnPastOnly(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		advance := func(line *timeline, batches *uint64) progress {
			if len(line.Runs) == 0 || random.IntN(3) == 0 {
				*line = line.withRun(timelineRun{ID: random.Uint64(), Start: *batches})
			}
			*batches += 1 + random.Uint64N(5)
			return progress{Run: line.lastRun(), RunID: line.Runs[len(line.Runs)-1].ID, Batches: *batches}
		}
		var original timeline
		var end uint64
		var before, after []progress
		for range random.IntN(300) {
			before = append(before, advance(&original, &end))
		}
		restored, restoredEnd := original.withRun(timelineRun{ID: random.Uint64(), Start: end}), end
		for range 20 {
			after = append(after, advance(&original, &end))
			advance(&restored, &restoredEnd)
		}
		for _, p := range before {
			if !original.covers(p, end) || !restored.covers(p, restoredEnd) {
				t.Fatalf("seed %d: %+v counts as evidence", seed, p)
			}
		}
		for _, p := range after {
			settled := restored.withRollback(nil, p)
			if !original.covers(p, end) || restored.covers(p, restoredEnd) || !settled.covers(p, restoredEnd) {
				t.Fatalf("seed %d: %+v is misjudged", seed, p)
			}
		}
	}
}
