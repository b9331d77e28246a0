package node

import (
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/sim/simfs"
)

// Buckets that become dirty at different times must share one flush an hour, and lose nothing that it has not reached.
func TestLightLoadRarelyFlushesTheDatabase(t *testing.T) {
	runSweepsOn(t, []int{1}, func(c *sweepCluster) {
		var buckets []jetstream.KeyValue
		for i := range 4 {
			buckets = append(buckets, c.add(fmt.Sprint("b", i), "rocksdb", false))
		}
		for _, kv := range buckets {
			c.must(c.server(1).Stream("$G", "KV_"+kv.Bucket()).Machine().Checkpoint())
		}
		time.Sleep(5 * time.Second)
		var flushes atomic.Int64
		disk := c.disks[1].(*simfs.FS)
		disk.SetHook(func(op simfs.Op) error {
			if op.Kind == "create" && strings.HasSuffix(op.Path, "FLOOR.tmp") {
				flushes.Add(1)
			}
			return nil
		})
		const minutes = 65
		for minute := range minutes {
			for _, kv := range buckets[:min(minute+1, len(buckets))] {
				c.put(kv, "k", fmt.Sprint(minute))
			}
			time.Sleep(time.Minute)
		}
		if n := flushes.Load(); n < 1 || n > 2 { // The second one is that of the first bucket to adopt the flush.
			c.t.Errorf("the floor was saved %d times", n)
		}
		left := disk.CrashClone(simfs.Nothing, 1)
		c.stop(1)
		c.disks[1] = left
		c.launch(1)
		time.Sleep(10 * time.Second)
		for i, kv := range buckets {
			m := c.server(1).Stream("$G", "KV_"+kv.Bucket()).Machine()
			if last := m.State().LastSeq; last != uint64(minutes+2-i) || m.Durable().Index < minutes-10 {
				c.t.Errorf("%s has revision %d, and index %d is durable", kv.Bucket(), last, m.Durable().Index)
			}
		}
	})
}
