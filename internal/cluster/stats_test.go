package cluster

import "testing"

// Monitoring asks for statistics while a server still waits for its cluster and has no log.
func TestStatsBeforeJoining(t *testing.T) {
	runInBubble(t, "alone", func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.start(0)
		if stats := c.servers[0].Stats(); len(stats.Groups) != 0 || stats.Log.Batches != 0 {
			t.Errorf("a server that has not joined reports %+v", stats)
		}
	})
}
