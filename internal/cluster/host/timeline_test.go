package host

import (
	"math/rand/v2"
	"testing"
)

// A timeline covers all progress that it has reported. A copy covers nothing that was reported after the copy was
// taken, however long it runs.
func TestTimelineCoversItsOwnPastOnly(t *testing.T) {
	for seed := range uint64(200) {
		random := rand.New(rand.NewPCG(seed, 0))
		advance := func(line *Timeline, batches *uint64) Progress {
			if len(line.Runs) == 0 || random.IntN(3) == 0 {
				*line = line.WithRun(TimelineRun{ID: random.Uint64(), Start: *batches})
			}
			*batches += 1 + random.Uint64N(5)
			return Progress{Run: line.LastRun(), RunID: line.Runs[len(line.Runs)-1].ID, Batches: *batches}
		}
		var original Timeline
		var end uint64
		var before, after []Progress
		for range random.IntN(300) {
			before = append(before, advance(&original, &end))
		}
		restored, restoredEnd := original.WithRun(TimelineRun{ID: random.Uint64(), Start: end}), end
		for range 20 {
			after = append(after, advance(&original, &end))
			advance(&restored, &restoredEnd)
		}
		for _, p := range before {
			if !original.Covers(p, end) || !restored.Covers(p, restoredEnd) {
				t.Fatalf("seed %d: %+v counts as evidence", seed, p)
			}
		}
		for _, p := range after {
			settled := restored.WithRestore(nil, p)
			if !original.Covers(p, end) || restored.Covers(p, restoredEnd) || !settled.Covers(p, restoredEnd) {
				t.Fatalf("seed %d: %+v is misjudged", seed, p)
			}
		}
	}
}
