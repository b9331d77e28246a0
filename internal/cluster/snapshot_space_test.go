package cluster

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/wait"
)

const (
	smallDiskBytes  = 48 << 20
	largeValueBytes = 256 << 10
	largeValues     = 66 // with the log and the reserve, they leave less free space than they take
	churnedValues   = 44 // they exceed a transfer's buffer, and leave room to overwrite them
)

func smallDisk() *simfs.FS {
	disk := simfs.New(1, simfs.Journal)
	disk.SetCapacity(smallDiskBytes)
	return disk
}

// putLarge overwrites the large values [0, n) with incompressible data, and fails if a put is refused.
func (c *trio) putLarge(n int, seed byte) {
	c.t.Helper()
	rng, value := rand.NewChaCha8([32]byte{seed}), make([]byte, largeValueBytes)
	for i := range n {
		_, _ = rng.Read(value)
		s := c.servers[c.leaderOf("KV_b")].Stream("$G", "KV_b")
		if r, err := put(c.t, s, fmt.Sprint("$KV.b.k", i), string(value)); err != nil || r.Err != nil {
			c.t.Fatalf("put %d of round %d: %+v, %v", i, seed, r, err)
		}
		time.Sleep(200 * time.Millisecond) // Maintenance keeps up with this rate.
	}
}

// onSmallDisks starts three servers with small disks, and a bucket with that many large values.
func onSmallDisks(t *testing.T, engine string, values int) *trio {
	c := prepareTrio(t, 3)
	for i := range c.fs {
		c.fs[i] = smallDisk()
	}
	c.startAll()
	cfg := bucket("b", 3, api.FileStorage)
	if engine == api.StorageRocksDB {
		cfg.Metadata = map[string]string{api.MetadataStorage: engine}
	}
	create(t, c.servers[0], cfg)
	c.putLarge(values, 0)
	c.settled("KV_b", 3)
	return c
}

func (c *trio) replaceDisk(i int, disk *simfs.FS) {
	c.servers[i].Close()
	c.fs[i] = disk
	c.start(i)
}

func eachDiskEngine(t *testing.T, test func(t *testing.T, engine string)) {
	for _, engine := range []string{"file", api.StorageRocksDB} {
		runInBubble(t, engine, func(t *testing.T) { test(t, engine) })
	}
}

// A replacement whose disk is too small says how much it lacks, and is rebuilt once it has that much. Neither side needs
// the space for a second copy.
func TestRebuildNeedsSpaceForOneCopy(t *testing.T) {
	eachDiskEngine(t, func(t *testing.T, engine string) {
		c := onSmallDisks(t, engine, largeValues)
		disk := smallDisk()
		filler, err := disk.Create("filler", "")
		if err == nil {
			err = filler.Preallocate(0, smallDiskBytes*5/8)
		}
		if err != nil || filler.Close() != nil {
			t.Fatal(err)
		}
		c.replaceDisk(2, disk)
		var lacks []RebuildShortage
		wait.True(t, "a shortage", func() bool {
			lacks = c.servers[2].RebuildShortages()
			return len(lacks) > 0
		})
		if s := lacks[0]; len(lacks) != 1 || s.Sending || s.AtLeast || s.Replicas != 1 || s.Bytes <= 0 || s.Bytes > largeValues*largeValueBytes {
			t.Fatalf("shortages: %+v", lacks)
		}
		if text := lacks[0].String(); strings.Contains(text, "damaged") || lacks[0].Outdated != 0 {
			t.Errorf("an empty disk is advised to delete something: %+v", lacks[0])
		}
		damaged := lacks[0].DamagedDir
		if err := errors.Join(disk.MkdirAll(damaged+"/g1-r1", 0o755), durable.Replace(disk, damaged+"/g1-r1/block", ".new", make([]byte, 1<<20))); err != nil {
			t.Fatal(err)
		}
		if text := fmt.Sprint(c.servers[2].RebuildShortages()); !strings.Contains(text, "damaged/ frees 1 MiB") {
			t.Errorf("shortages: %s", text)
		}
		if err := c.servers[2].Stream("$G", "KV_b").Healthy(); !strings.Contains(fmt.Sprint(err), "too little free space") {
			t.Errorf("health: %v", err)
		}
		if err := disk.Remove("filler"); err != nil {
			t.Fatal(err)
		}
		c.awaitHealthy(2)
		c.settled("KV_b", 3)
		for i, s := range c.servers {
			if lacks := s.RebuildShortages(); len(lacks) > 0 {
				t.Errorf("n%d still reports %v", i, lacks)
			}
		}
	})
}

// Outdated replicas are replaced in turn, so they need room for their growth and for one more copy.
func TestShortageOfOutdatedReplicas(t *testing.T) {
	c := New(Options{Name: "n", FS: smallDisk(), Logger: logger(t)})
	for member, outdated := range []int64{28, 25, 0} {
		c.snapshots.space.note(memberOf{1, uint64(member)}, shortage{need: 30, room: 10, outdated: outdated, at: time.Now(), stands: func() bool { return true }})
	}
	if got := c.RebuildShortages(); len(got) != 1 || got[0].Bytes != 2+5+30+28-10 || got[0].Outdated != 53 {
		t.Errorf("shortages: %+v", got)
	}
}

// A transfer that would take hours must not keep the overwritten values and the log until writes are refused.
func TestSlowReceiverDoesNotFillTheSender(t *testing.T) {
	eachDiskEngine(t, func(t *testing.T, engine string) {
		c := onSmallDisks(t, engine, churnedValues)
		c.more = func(o *Options) { o.TransferRate = 64 << 10 }
		c.replaceDisk(2, smallDisk())
		wait.True(t, "the transfer", func() bool {
			s := c.servers[2].Stream("$G", "KV_b")
			return s != nil && strings.Contains(fmt.Sprint(s.Healthy()), "is receiving a snapshot")
		})
		for round := range byte(3) {
			c.putLarge(churnedValues, 1+round)
		}
		lacks := c.servers[c.leaderOf("KV_b")].RebuildShortages()
		if len(lacks) != 1 || !lacks[0].Sending || lacks[0].Bytes <= 0 {
			t.Errorf("the leader reports %+v", lacks)
		}
	})
}
