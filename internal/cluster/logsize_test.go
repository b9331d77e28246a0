package cluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// smallSegments reports a disk size that gives the log segments of 1 MiB, but never runs out of space.
type smallSegments struct{ vfs.FS }

func (smallSegments) GetDiskUsage(string) (vfs.DiskUsage, error) {
	return vfs.DiskUsage{TotalBytes: 32 << 20, AvailBytes: 1 << 40}, nil
}

// An idle bucket retains entries for lagging replicas. If they are large, they must not keep the segments that all other
// buckets write afterwards.
func TestIdleBucketDoesNotPinTheLog(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		for i := range c.fs {
			c.fs[i] = smallSegments{c.fs[i]}
		}
		c.startAll()
		for _, name := range []string{"idle", "busy"} {
			create(t, c.servers[0], bucket(name, 3, api.FileStorage))
			c.settled("KV_"+name, 3)
		}
		c.servers[2].Close()
		var last string
		write := func(name string, puts int) {
			for i := range puts {
				last = fmt.Sprint(i, strings.Repeat("v", 256<<10))
				if r := c.putAnywhere(0, "KV_"+name, "$KV."+name+".k", last); r.Err != nil {
					t.Fatal(r.Err)
				}
			}
		}
		write("idle", 24)
		want := last
		time.Sleep(2 * checkpointAge)
		// 90 puts fill 30 segments. With more, the idle bucket's relocated entries could become stale again just as the writes
		// end. A second relocation would then free too little, and the replica would drop them, as intended.
		write("busy", 90)
		time.Sleep(2 * checkpointAge)

		for i, s := range c.servers[:2] {
			names, err := c.fs[i].List(c.fs[i].PathJoin(s.opts.Dir, host.WALDir))
			if n := strings.Count(strings.Join(names, " "), ".wal"); err != nil || n > 20 {
				t.Errorf("server %d has %d log segments: %v", i, n, err)
			}
			if st, _ := s.Log.State(waitStream(t, s, "KV_idle").id); st.First > st.Last {
				t.Errorf("server %d retains no entry by which to detect a fork", i)
			}
		}
		c.start(2)
		c.formed(2)
		s := waitStream(t, c.servers[2], "KV_idle")
		eventually(t, "the server that was down has caught up", func() bool {
			got, err := get(t, s, "$KV.idle.k")
			return err == nil && got == want
		})
	})
}
