package groups

import (
	"testing"
	"time"
)

// coarseClock advances by 50 ms every 40 events. Most fsyncs then seem instant and most timed rounds equally long, as
// on a distant network, so replicas keep many rounds in flight while messages are lost, repeated and reordered.
func (w *world) coarseClock() time.Duration { return time.Duration(w.now/40) * 50 * time.Millisecond }

// TestSimPipelined runs groups of three and five with several rounds of appends and reads in flight.
func TestSimPipelined(t *testing.T) {
	for _, seed := range chosen() {
		w := newWorldOf(t, seed, "", 3+seed%3/2*2)
		w.pipelined = true
		for _, n := range w.nodes {
			n.shard.SetClock(w.coarseClock)
		}
		w.simulate()
	}
}
