package node

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"
)

// The leader reuses the other replicas' counts, so each must tell it of a change.
func TestStreamInfoCountsTheWatchersOfAllReplicas(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLimitedCluster(t, "max_consumers: -1")
		c.must(1, "$JS.API.STREAM.CREATE.W", `{"name":"W","num_replicas":3}`)
		expect := func(first, want int) {
			t.Helper()
			for _, server := range []int{first, 1, 2, 3} { // The client that made the change needs no wait.
				if got := c.info(server, "W").State.Consumers; got != want {
					t.Fatalf("server %d counts %d consumers, want %d", server, got, want)
				}
				synctest.Wait()
			}
		}
		time.Sleep(time.Second) // All replicas open, and then serve their own clients' watchers.
		expect(1, 0)
		for server := 1; server <= 3; server++ {
			c.watchers(server, fmt.Sprint("w", server, "-"), 2)
			expect(server, 2*server)
		}
		for server := 1; server <= 3; server++ {
			c.must(server, fmt.Sprint("$JS.API.CONSUMER.DELETE.W.w", server, "-0"), "")
			expect(server, 6-server)
		}
	})
}
