package jetstream

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// largestChange records the most removals of one log entry.
type largestChange struct{ atomic.Int64 }

func (*largestChange) Replaced(storage.Reader) {}

func (c *largestChange) Changed(_ storage.Reader, events []stream.Event) {
	var n int64
	for _, e := range events {
		if e.Removed {
			n++
		}
	}
	c.Store(max(c.Load(), n))
}

// Package stream tests the work of a command with these sizes, and this test that the server proposes no larger ones.
func TestRemovalsFollowTheStepSizes(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, settings = 600, `"max_msgs_per_subject":1,"allow_rollup_hdrs":true,"metadata":{"cleat.retain":"1h"}`
		s := startServer(t, nil)
		s.create(`{"name":"KV_b","subjects":["$KV.b.>"],"max_age":600000000000,` + settings + "}")
		s.create(`{"name":"KV_m","mirror":{"name":"KV_b"},` + settings + "}")
		for i := range keys {
			s.publish(fmt.Sprint("$KV.b.purged.", i), "", "v")
			s.publish(fmt.Sprint("$KV.b.expired.", i), "", "v")
		}
		time.Sleep(10 * time.Second)
		origin, mirror := s.cluster.Stream("$G", "KV_b").Machine(), s.cluster.Stream("$G", "KV_m").Machine()
		largest := map[*stream.Stream]*largestChange{origin: {}, mirror: {}}
		for m, observer := range largest {
			if err := m.Observe(observer, nil, nil); err != nil {
				t.Fatal(err)
			}
			defer m.Unobserve(observer)
		}
		expect := func(m *stream.Stream, left, step uint64) {
			t.Helper()
			if n := uint64(largest[m].Swap(0)); n != step || m.State().Msgs != left {
				t.Errorf("%s: %d keys are left after steps of %d, want %d and %d", m.Config().Name, m.State().Msgs, n, left, step)
			}
		}
		sizes := stream.StepSizesOf(origin.Config())
		s.request("$JS.API.STREAM.PURGE.KV_b", "", `{"filter":"$KV.b.purged.>"}`)
		time.Sleep(10 * time.Second)
		expect(origin, keys, sizes.Removals)
		expect(mirror, keys, uint64(sizes.Mirrored))
		time.Sleep(10 * time.Minute)
		expect(origin, 0, sizes.Expiries)
	})
}

func TestLargeRequestsTakeSteps(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	const settings = `"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":2,"storage":"memory"`
	s.create("{" + settings + "}")
	for i := range 20_000 {
		if key, value := fmt.Sprint("$KV.b.", i%10_000), fmt.Sprint("v", i+1); i%2000 == 1999 {
			s.request(key, "", value)
		} else {
			s.account.Publish(nil, key, "", nil, []byte(value))
		}
	}
	m, largest := s.cluster.Stream("$G", "KV_b").Machine(), new(largestChange)
	if err := m.Observe(largest, nil, nil); err != nil {
		t.Fatal(err)
	}
	defer m.Unobserve(largest)
	const durable = `"durable_name":"d","deliver_policy":"last_per_subject","filter_subject":"$KV.b.>","ack_policy":"explicit"`
	for _, c := range []struct{ subject, body, want string }{
		{"CONSUMER.CREATE.KV_b.d", `{"stream_name":"KV_b","config":{` + durable + `}}`, `"num_pending":10000,`},
		{"CONSUMER.MSG.NEXT.KV_b.d", "1", "v10001"},
		{"STREAM.PURGE.KV_b", `{"filter":"$KV.b.*","keep":9000}`, `"purged":11000`},
		{"CONSUMER.MSG.NEXT.KV_b.d", "1", "v11001"},
		{"STREAM.UPDATE.KV_b", "{" + settings + `,"max_msgs":5}`, `"max_msgs":5`},
		{"STREAM.MSG.GET.KV_b", `{"next_by_subj":"$KV.b.>"}`, `"seq":19996`},
	} {
		if reply := s.request("$JS.API."+c.subject, "", c.body); !strings.Contains(reply.data, c.want) {
			t.Errorf("%s: got %v, want %s", c.subject, reply, c.want)
		}
		if n := largest.Swap(0); n > 1024 {
			t.Errorf("%s: one log entry had %d removals", c.subject, n)
		}
	}
}

func TestLargePurgeBeyondTheEnd(t *testing.T) {
	for _, engine := range []string{"", `"storage":"memory",`, `"metadata":{"cleat.storage":"rocksdb"},`} {
		s := startServer(t, nil)
		s.create(keyBucket("b", engine))
		keys := 2 * stream.StepSizesOf(s.cluster.Stream("$G", "KV_b").Config()).Removals
		for i := range keys - 1 {
			s.account.Publish(nil, fmt.Sprint("$KV.b.", i), "", nil, []byte("v"))
		}
		s.ok("$KV.b.last", "v")
		reply := s.request("$JS.API.STREAM.PURGE.KV_b", "", `{"seq":9000}`)
		if st := s.info("KV_b").State; st.Msgs != 0 || st.FirstSeq != 9000 || st.LastSeq != 8999 || !strings.Contains(reply.data, fmt.Sprint(`"purged":`, keys)) {
			t.Errorf("%s %v left %+v", engine, reply, st)
		}
	}
}
