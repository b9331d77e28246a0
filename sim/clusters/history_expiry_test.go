package clusters

import (
	"testing"
	"time"
)

// A get may find nothing after an unacknowledged write has expired, but only if that write can have expired by then.
func TestCheckerAllowsExpiryOfUnacknowledgedWrite(t *testing.T) {
	began := time.Unix(1000, 0)
	for after, legal := range map[time.Duration]bool{time.Second: false, 3 * time.Second: true} {
		h := &history{bucket: "b", keep: 1, clocks: true, ops: []*op{
			{key: "k", write: true, value: "first", expect: -1, begin: 1, end: 2, got: entry{rev: 1}},
			{key: "k", write: true, value: "second", expect: -1, begin: 3, ttl: 2 * time.Second, from: began},
			{key: "k", begin: 4, end: 5, to: began.Add(after)},
			{key: "k", begin: 6, end: 7, old: true, got: entry{rev: 2, value: "second"}}, // A watcher has seen the write.
		}}
		if _, err := h.judge(0); (err == nil) != legal {
			t.Errorf("a get that finds nothing after %s: %v", after, err)
		}
	}
}
