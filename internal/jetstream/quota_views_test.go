package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/test/effort"
)

// Each watcher keeps the values that it has yet to read, although they are overwritten and leave the quota. Every round
// overwrites a value of about 1 MiB and starts a watcher.
func TestFrozenViewsOfWatchersAreBounded(t *testing.T) {
	const budget = 2 * auxFloor >> 20 // in rounds
	cases := []struct {
		name         string
		quota        int64
		pause        time.Duration
		rounds, kept int
	}{
		{"stalled", 4 << 20, 100 * time.Millisecond, budget + 20, budget},
		{"not yet stalled", 4 << 20, 0, 2*budget + 20, 2 * budget},
		{"no quota", -1, 100 * time.Millisecond, budget + 20, budget + 20},
	}
	for _, c := range effort.Pick(cases[:1], cases) {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return c.quota, c.quota } })
				s.create(`{"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"storage":"memory"}`)
				watch := func(name string) {
					s.ok(apiPrefix+"CONSUMER.CREATE.KV_b."+name, fmt.Sprintf(`{"stream_name":"KV_b","config":{"name":%q,"ack_policy":"none",
						"deliver_policy":"last_per_subject","filter_subject":"$KV.b.>","inactive_threshold":%d}}`, name, time.Hour))
				}
				for round := 1; round <= c.rounds; round++ {
					s.ok("$KV.b.k", fmt.Sprint(round, " ", strings.Repeat("v", 1<<20-1000)))
					watch(fmt.Sprint("w", round))
					time.Sleep(c.pause)
				}
				for i := range 2 * budget { // Watchers that start together share one view.
					watch(fmt.Sprint("fleet", i))
				}
				time.Sleep(time.Second)
				lastExpired := c.rounds - c.kept
				for _, round := range []int{max(1, lastExpired-2), lastExpired + 2, c.rounds} {
					var got int // the round in which the watcher's first value was written
					_, _ = fmt.Sscan(s.pullOne("KV_b", fmt.Sprint("w", round)), &got)
					if got < round || got > round != (round <= lastExpired) {
						t.Errorf("the watcher of round %d starts with the value of round %d", round, got)
					}
				}
			})
		})
	}
}

// pullOne returns the next message of a pull consumer.
func (s *server) pullOne(stream, consumer string) string {
	s.t.Helper()
	s.publish(apiPrefix+"CONSUMER.MSG.NEXT."+stream+"."+consumer, "", "1")
	select {
	case m := <-s.inbox:
		return m.data
	case <-time.After(10 * time.Second):
		s.t.Fatalf("consumer %s delivers nothing", consumer)
		return ""
	}
}
