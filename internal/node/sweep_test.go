package node

import (
	"crypto/rand"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/sweep"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/residue"
)

// sweepCluster has servers with the timing of production. Its client is connected to n1.
type sweepCluster struct {
	*testCluster
	js      jetstream.JetStream
	secrets []string
	servers []int
}

const (
	sweepConfig   = `jetstream { store_dir: "/data" }` + "\nhttp: \"10.0.0.%d:8222\""
	sweepPromised = 80 * time.Second
)

func runSweeps(t *testing.T, test func(*sweepCluster)) { runSweepsOn(t, []int{1, 2, 3}, test) }

func runSweepsOn(t *testing.T, servers []int, test func(*sweepCluster)) {
	synctest.Test(t, func(t *testing.T) {
		c := &sweepCluster{testCluster: newTestCluster(t), servers: servers}
		for _, i := range servers {
			c.disks[i] = simfs.New(uint64(i), simfs.Strict)
			c.launch(i)
		}
		time.Sleep(10 * time.Second)
		_, c.js = c.connect(1)
		test(c)
	})
}

func (c *sweepCluster) launch(i int) { c.start(i, fmt.Sprintf(sweepConfig, i), c.servers...) }

func (c *sweepCluster) must(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

func (c *sweepCluster) server(i int) *cluster.Cluster {
	s, _ := c.opened.Load(i)
	return s.(*cluster.Cluster)
}

// add creates a bucket with the key "kept", and a secret under "password" that only a decompressing search finds.
func (c *sweepCluster) add(name, engine string, window bool) jetstream.KeyValue {
	c.t.Helper()
	cfg := jetstream.KeyValueConfig{Bucket: name, Replicas: len(c.servers), History: 2, Compression: engine == "file", Metadata: map[string]string{}}
	if engine == "memory" {
		cfg.Storage = jetstream.MemoryStorage
	} else {
		cfg.Metadata["cleat.storage"] = engine
	}
	if window {
		cfg.Metadata["cleat.retain"] = "1h"
	}
	kv, err := c.js.CreateKeyValue(c.t.Context(), cfg)
	c.must(err)
	c.put(kv, "kept", name)
	c.putSecret(kv)
	return kv
}

func (c *sweepCluster) put(kv jetstream.KeyValue, key, value string) {
	c.t.Helper()
	_, err := kv.PutString(c.t.Context(), key, value)
	c.must(err)
}

func (c *sweepCluster) putSecret(kv jetstream.KeyValue) {
	c.t.Helper()
	secret := kv.Bucket() + strings.Repeat(rand.Text(), 3)
	c.secrets = append(c.secrets, secret)
	c.put(kv, "password", secret+strings.Repeat(" ", 2000))
}

func (c *sweepCluster) purge(buckets ...jetstream.KeyValue) {
	c.t.Helper()
	for _, kv := range buckets {
		c.must(kv.Purge(c.t.Context(), "password"))
	}
}

func (c *sweepCluster) found(i int) []string {
	c.t.Helper()
	found, err := residue.Find(c.disks[i], "/data", c.secrets...)
	c.must(err)
	return found
}

func (c *sweepCluster) expectSwept(servers ...int) {
	c.t.Helper()
	for _, i := range servers {
		if found, st := c.found(i), c.server(i).SweepStatus(); found != nil || st.Pending != 0 {
			c.t.Fatalf("n%d has %.70q; %+v", i, found, st)
		}
	}
}

func (c *sweepCluster) expectKept(buckets ...jetstream.KeyValue) {
	c.t.Helper()
	for _, kv := range buckets {
		e, err := kv.Get(c.t.Context(), "kept")
		if err != nil || string(e.Value()) != kv.Bucket() {
			c.t.Fatalf("%s: %v, %v", kv.Bucket(), e, err)
		}
	}
}

func (c *sweepCluster) logOf(i int, bucket string) wal.State {
	st, _ := c.server(i).Log.State(wal.GroupID(c.server(i).Stream("$G", "KV_"+bucket).Assignment().Group))
	return st
}

func (c *sweepCluster) segments(i int) []string {
	names, err := c.disks[i].List("/data/wal")
	c.must(err)
	slices.Sort(names)
	return names
}

func (c *sweepCluster) sweeps() int { return strings.Count(c.logged(), "Swept purged") }

func TestSweepRemovesPurgedValues(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		ctx := c.t.Context()
		bystander := c.add("bystander", "file", false)
		c.secrets = nil
		var keys, streams []jetstream.KeyValue
		for _, engine := range []string{"file", "rocksdb", "memory"} {
			keys = append(keys, c.add(engine, engine, false), c.add(engine+"-window", engine, true))
			streams = append(streams, c.add(engine+"-stream", engine, true))
			c.add(engine+"-deleted", engine, true)
		}
		for _, origin := range []string{"file-window", "rocksdb-stream"} {
			_, err := c.js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "of-" + origin, Replicas: 3, Mirror: &jetstream.StreamSource{Name: origin}})
			c.must(err)
		}
		for range 3 { // The secrets become history, retained values and garbage.
			time.Sleep(12 * time.Second)
			for _, kv := range slices.Concat(keys, streams) {
				c.putSecret(kv)
			}
		}
		c.must(c.server(2).Stream("$G", "KV_rocksdb").Machine().Checkpoint()) // The database would wait for more.
		time.Sleep(12 * time.Second)
		for _, file := range []string{".wal: ", "/block-", "/index-", ".sst: "} {
			if !strings.Contains(strings.Join(c.found(2), "\n"), file) {
				c.t.Fatalf("the search finds no secret in %s files", file)
			}
		}
		first := c.logOf(2, "bystander").First

		c.purge(keys...)
		for _, kv := range streams {
			s, err := c.js.Stream(ctx, "KV_"+kv.Bucket())
			c.must(err)
			c.must(s.Purge(ctx))
			c.must(c.js.DeleteKeyValue(ctx, strings.Replace(kv.Bucket(), "stream", "deleted", 1)))
		}
		time.Sleep(sweepPromised)
		c.expectSwept(1, 2, 3)
		c.expectKept(append(keys, bystander)...)
		if now := c.logOf(2, "bystander").First; now != first || c.sweeps() != 3 {
			c.t.Errorf("%d sweeps; the log of a bucket without a purge starts at %d instead of %d", c.sweeps(), now, first)
		}
	})
}

func TestOnlyPurgesStartSweeps(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		buckets := []jetstream.KeyValue{c.add("file", "file", true), c.add("rocksdb", "rocksdb", true)}
		expiring, err := c.js.CreateKeyValue(c.t.Context(), jetstream.KeyValueConfig{Bucket: "ttl", Replicas: 3, TTL: time.Second, LimitMarkerTTL: time.Second})
		c.must(err)
		c.purge(buckets...)
		time.Sleep(sweepPromised)
		sweeps, segments := c.sweeps(), c.segments(3)

		c.put(expiring, "k", "v")
		for _, kv := range buckets {
			c.put(kv, "k", "v")
			c.must(kv.Delete(c.t.Context(), "k"))
		}
		c.stop(3)
		c.launch(3)
		time.Sleep(2 * sweepPromised)
		if c.sweeps() != sweeps || !slices.Equal(c.segments(3), segments) {
			c.t.Errorf("%d more sweeps; the log had %q, and has %q", c.sweeps()-sweeps, segments, c.segments(3))
		}
	})
}

func TestSteadyPurgesShareFewSweeps(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		kv := c.add("file", "file", false)
		for range 100 {
			c.putSecret(kv)
			c.purge(kv)
			time.Sleep(4 * time.Second)
		}
		if n := c.sweeps(); n > 3*4 {
			c.t.Errorf("three servers have swept %d times in under seven minutes", n)
		}
		time.Sleep(5 * time.Minute)
		c.expectSwept(1, 2, 3)
	})
}

// The power fails after the engines have saved the purge, so no replay repeats it.
func TestSweepSurvivesAPowerCut(t *testing.T) {
	for _, after := range []time.Duration{15 * time.Second, 25 * time.Second} {
		runSweeps(t, func(c *sweepCluster) {
			buckets := []jetstream.KeyValue{c.add("file", "file", true), c.add("deleted", "rocksdb", false)}
			time.Sleep(12 * time.Second)
			c.purge(buckets[0])
			c.must(c.js.DeleteKeyValue(c.t.Context(), "deleted")) // Nothing else opens the database.
			time.Sleep(after)
			left := c.disks[3].(*simfs.FS).CrashClone(simfs.Nothing, 1)
			c.stop(3)
			c.disks[3] = left
			if c.found(3) == nil {
				c.t.Fatal("the sweep has ended already")
			}
			c.launch(3)
			time.Sleep(sweepPromised)
			c.expectSwept(3)
			c.expectKept(buckets[0])
		})
	}
}

func TestSweepWaitsForAnAbsentFollower(t *testing.T) {
	for absence, snapshots := range map[time.Duration]bool{3 * time.Minute: false, 12 * time.Minute: true} {
		runSweeps(t, func(c *sweepCluster) {
			buckets := []jetstream.KeyValue{c.add("file", "file", true), c.add("rocksdb", "rocksdb", true)}
			time.Sleep(12 * time.Second)
			c.stop(3)
			time.Sleep(5 * time.Second)
			c.purge(buckets...)
			time.Sleep(absence)
			if snapshots {
				c.expectSwept(1, 2)
			}
			c.launch(3)
			time.Sleep(sweepPromised)
			c.expectSwept(1, 2, 3)
			c.expectKept(buckets...)
			if strings.Contains(c.logged(), "Sent snapshot") != snapshots {
				c.t.Errorf("after %s, a snapshot should be needed: %t", absence, snapshots)
			}
		})
	}
}

func TestSweepOnAFullDiskIsOverdue(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		kv, disk := c.add("file", "file", false), c.disks[3].(*simfs.FS)
		c.purge(kv)
		time.Sleep(time.Second)
		c.expectPage(3, "/metrics", http.StatusOK, "cleat_sweep_pending_seconds{", `cleat_sweep_overdue{reason="disk_full"`)
		disk.SetCapacity(1 << 30)
		disk.SetSqueezed(true)
		time.Sleep(sweepPromised + 5*time.Second)
		if st := c.server(3).SweepStatus(); st.Overdue != sweep.DiskFull {
			c.t.Fatalf("%+v", st)
		}
		c.expectPage(3, "/healthz?js-enabled-only=true&details=true", http.StatusOK, `"SWEEP"`, "the disk is too full")
		disk.SetSqueezed(false)
		time.Sleep(sweepPromised)
		c.expectSwept(1, 2, 3)
	})
}

// A log that is too large to copy in one batch must neither stall the server nor hold up the sweep.
func TestSweepBesideALargeLog(t *testing.T) {
	runSweeps(t, func(c *sweepCluster) {
		large := c.add("large", "file", false)
		c.secrets = nil
		kv := c.add("file", "file", false)
		for range c.server(1).Log.LargeBytes()>>19 + 2 {
			c.put(large, "k", strings.Repeat("x", 1<<19))
		}
		c.purge(kv)
		time.Sleep(sweepPromised)
		c.expectSwept(1, 2, 3)
		c.expectKept(kv, large)
		if st := c.logOf(1, "large"); st.Last-st.First < 16 {
			c.t.Errorf("too little of the log is left: %+v", st)
		}
	})
}
