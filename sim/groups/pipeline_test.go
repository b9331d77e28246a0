package groups

import "testing"

// TestSimPipelined runs groups of three and five with several rounds of appends and reads in flight, while messages are
// lost, repeated and reordered.
func TestSimPipelined(t *testing.T) {
	for _, seed := range chosen() {
		w := newWorldOf(t, seed, "", 3+seed%3/2*2)
		w.pipelined = true
		for _, n := range w.nodes {
			n.shard.Close(n.rep)
			n.open() // With the pipeline depth.
		}
		w.simulate()
	}
}
