package groups

import "testing"

// TestSimInline runs groups whose reads are confirmed outside the turns of their shards, with and without pipelining.
func TestSimInline(t *testing.T) {
	for _, seed := range chosen() {
		w := newWorldOf(t, seed, "", 3+seed%3/2*2)
		w.inline, w.pipelined = true, seed%2 == 0
		for _, n := range w.nodes {
			n.shard.Close(n.rep)
			n.shard.AllowInline(func() {})
			n.open()
		}
		w.simulate()
	}
}
