package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// Each stalled watcher keeps the values that it has yet to read, although they are overwritten and leave the quota.
func TestFrozenViewsOfWatchersAreBounded(t *testing.T) {
	const valueBytes, rounds, kept = 1 << 20, 150, 2 * auxFloor >> 20
	for name, quota := range map[string]int64{"quota": 4 << 20, "no quota": -1} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return quota, quota } })
				s.create(`{"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"storage":"memory"}`)
				watch := func(name string) {
					s.ok(apiPrefix+"CONSUMER.CREATE.KV_b."+name, fmt.Sprintf(`{"stream_name":"KV_b","config":{"name":%q,"ack_policy":"none",
						"deliver_policy":"last_per_subject","filter_subject":"$KV.b.>","inactive_threshold":%d}}`, name, time.Hour))
				}
				// firstValue returns the round in which a watcher's first value was written.
				firstValue := func(name string) (round int) {
					_, _ = fmt.Sscan(s.pullOne("KV_b", name), &round)
					return round
				}
				for round := 1; round <= rounds; round++ {
					s.ok("$KV.b.k", fmt.Sprint(round, " ", strings.Repeat("v", valueBytes-1000)))
					watch(fmt.Sprint("w", round))
				}
				for i := range 2 * kept { // Watchers that start together share one view.
					watch(fmt.Sprint("fleet", i))
				}
				time.Sleep(time.Second)
				for _, round := range []int{1, rounds - kept - 2, rounds - kept + 2, rounds} {
					got, expired := firstValue(fmt.Sprint("w", round)), quota > 0 && round < rounds-kept
					if got < round || got > round != expired {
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
