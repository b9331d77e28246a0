package cluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
)

// On a busy server, small checkpoints take turns. Large ones and erasures do not wait, and a crash loses no write that
// was still waiting.
func TestSmallCheckpointsShareBudget(t *testing.T) { synctest.Test(t, testSmallCheckpointsShareBudget) }

func testSmallCheckpointsShareBudget(t *testing.T) {
	fs := simfs.New(1, simfs.Strict)
	c := start(t, Options{FS: fs, Name: "solo"})
	mustPut := func(s *Stream, value string) {
		t.Helper()
		if r, err := put(t, s, "$KV."+strings.TrimPrefix(s.Name(), "KV_")+".k", value); err != nil || r.Err != nil {
			t.Fatalf("put: %+v, %v", r, err)
		}
	}
	unsaved := func(streams ...*Stream) (n int) {
		synctest.Wait()
		for _, s := range streams {
			if s.local.Load().engine.Dirty() > 0 {
				n++
			}
		}
		return n
	}
	var all []*Stream
	for i := range 5 * busyCheckpoints {
		all = append(all, create(t, c, bucket(fmt.Sprint(i), 1, api.FileStorage)))
	}
	time.Sleep(2 * checkpointAge)
	if n := unsaved(all...); n > 0 {
		t.Fatalf("%d streams of an idle server have no checkpoint", n)
	}
	for _, s := range all {
		mustPut(s, "v")
	}
	urgent, small := all[:2*busyCheckpoints+2], all[2*busyCheckpoints+2:]
	for i, s := range urgent {
		if i%2 == 0 {
			mustPut(s, strings.Repeat("v", smallCheckpointBytes))
		} else if _, err := s.commit(stream.EncodeDelete(&stream.Delete{Seq: 1, Erase: true})); err != nil {
			t.Fatal(err)
		}
	}
	round := func() {
		c.Log.Sync(func(error) {}) // A write to the log makes the server busy.
		time.Sleep(maintainEvery)
	}
	for unsaved(all...) == len(all) {
		round()
	}
	if u, s := unsaved(urgent...), unsaved(small...); u != 0 || s != len(small)-busyCheckpoints {
		t.Fatalf("after one round, %d urgent and %d of %d small checkpoints are pending", u, s, len(small))
	}
	crashed := fs.CrashClone(simfs.Nothing, 1)
	round()
	round()
	if n := unsaved(all...); n > 0 {
		t.Errorf("%d checkpoints are pending after three rounds", n)
	}

	c = start(t, Options{FS: crashed, Name: "solo"})
	for _, s := range small {
		subject := "$KV." + strings.TrimPrefix(s.Name(), "KV_") + ".k"
		if v, err := get(t, waitStream(t, c, s.Name()), subject); err != nil || v != "v" {
			t.Fatalf("%s after a crash: %q, %v", subject, v, err)
		}
	}
}

// The budget grows with the log, which bounds the log that waiting streams keep.
func TestCheckpointBudgetFollowsLog(t *testing.T) {
	q := checkpointQueue{waiting: make([]*Stream, 1000)}
	total := int64(0)
	for _, round := range []struct {
		written int64
		want    int
	}{{1, busyCheckpoints}, {200 * logBytesPerCheckpoint, 200}, {0, idleCheckpoints}, {1 << 30, 800 - busyCheckpoints - idleCheckpoints}} {
		total += round.written
		if got := len(q.take(total)); got != round.want {
			t.Errorf("%d bytes of log: %d checkpoints, want %d", round.written, got, round.want)
		}
	}
}
