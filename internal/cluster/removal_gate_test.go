package cluster

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/sim/simfs"
)

const (
	gateDiskBytes  = 256 << 20
	gateFreeBytes  = 24 << 20
	gateValues     = 256
	gateValueBytes = 256 << 10
)

var gateLease = api.LeaseID(1, time.Hour)

// fullBucket is a retained bucket on a full disk. It is much larger than the free space and the reserve.
type fullBucket struct {
	*Stream
	t    *testing.T
	disk *simfs.FS
}

// onFullDisk runs a test on such a bucket. Its keys are written in random order, with the given header.
func onFullDisk(t *testing.T, headerOf func(i int) []byte, test func(b fullBucket)) {
	synctest.Test(t, func(t *testing.T) {
		disk := simfs.New(1, simfs.Journal)
		disk.SetCapacity(gateDiskBytes)
		cfg := bucket("b", 1, api.FileStorage)
		cfg.AllowMsgTTL, cfg.Metadata = true, map[string]string{api.MetadataRetain: "24h"}
		b := fullBucket{create(t, start(t, Options{FS: disk, Name: "solo"}), cfg), t, disk}
		b.must(stream.EncodeLeases(stream.KindLeaseGrant, gateLease))
		for _, i := range rand.New(rand.NewPCG(1, 1)).Perm(gateValues) {
			b.must(stream.AppendPublish(nil, gateKey(i), headerOf(i), make([]byte, gateValueBytes)))
			time.Sleep(20 * time.Millisecond)
		}
		time.Sleep(30 * time.Second)
		b.leaveFree(gateFreeBytes)
		time.Sleep(time.Second)
		test(b)
		time.Sleep(5 * time.Second)
		if usage, _ := disk.GetDiskUsage(""); usage.AvailBytes < gateFreeBytes/2 {
			t.Errorf("%d bytes are left free", usage.AvailBytes)
		}
	})
}

func (b fullBucket) leaveFree(bytes int64) {
	usage, err := b.disk.GetDiskUsage("")
	if err != nil {
		b.t.Fatal(err)
	}
	b.disk.SetCapacity(int64(usage.UsedBytes) + bytes)
}

// gateKey names a key. Deleting the last one counts as the release of a client-side lock.
func gateKey(i int) string {
	if i == gateValues-1 {
		return "$KV.b.lock._cleat.waiter"
	}
	return fmt.Sprint("$KV.b.k", i)
}

func noHeader(int) []byte { return nil }

func (b fullBucket) must(command []byte) *stream.Result {
	b.t.Helper()
	r, err := b.commit(command)
	if err != nil || r.Err != nil {
		b.t.Fatalf("%s: %+v, %v", stream.Kind(command[0]), r, err)
	}
	return r
}

// expectRemoved checks that all values are removed, and whether the window has them all.
func (b fullBucket) expectRemoved(retained bool) {
	b.t.Helper()
	w, live := b.Machine().WindowInfo(b.LogTime()), b.Machine().State().Bytes
	if live >= gateValueBytes || w.Bytes >= gateValues*gateValueBytes != retained || w.UndoLost.IsZero() != retained {
		b.t.Errorf("%d bytes are live, and the window is %+v", live, w)
	}
}

func TestFullDiskPacesDeleteByFilter(t *testing.T) {
	onFullDisk(t, noHeader, func(b fullBucket) {
		for rest, pages := (&stream.Purge{Filter: "$KV.b.>", Most: 400}), 0; rest != nil && pages < gateValues; pages++ {
			rest = b.must(stream.EncodeDeleteKeys(rest, kv.Delete.Header())).Rest
		}
		b.expectRemoved(true)
	})
}

func TestFullDiskPacesPipelinedDeletesInOrder(t *testing.T) {
	onFullDisk(t, noHeader, func(b fullBucket) {
		var done sync.WaitGroup
		for i := range gateValues {
			done.Add(1)
			b.Propose(stream.AppendPublish(nil, gateKey(i), kv.Delete.Header(), nil), WaiterFunc(func(result any, err error) {
				defer done.Done()
				if r, _ := result.(*stream.Result); err != nil || r.Seq != uint64(gateValues+1+i) {
					b.t.Errorf("delete %d: %+v, %v", i, r, err)
				}
			}))
		}
		done.Wait()
		b.expectRemoved(true)
	})
}

func TestFullDiskRefusesATransactionUntilTheWindowShrinks(t *testing.T) {
	onFullDisk(t, noHeader, func(b fullBucket) {
		var writes []byte
		for i := range gateValues {
			writes = stream.AppendMember(writes, gateKey(i), kv.Delete.Header(), nil)
		}
		txn, began := stream.EncodeTxn(nil, [][]byte{writes}), time.Now()
		outcome := b.submit(txn)
		b.must((&stream.Release{Subject: "$KV.b.lock", ID: "holder"}).Encode(true))
		if waited := time.Since(began); waited > tickEvery {
			b.t.Errorf("a lock's release waited for %s", waited)
		}
		_, err := outcome()
		if why := cmp.Or(Refusal(err), new(api.Error)); !strings.Contains(why.Description, "--retain-bytes") || time.Since(began) > 4*time.Second {
			b.t.Fatalf("the transaction returned %v after %s", err, time.Since(began))
		}
		cfg := *b.Config()
		cfg.Metadata = map[string]string{api.MetadataRetain: "24h", api.MetadataRetainBytes: "1048576"}
		if err := (&trio{t: b.t, servers: []*Cluster{b.c}}).tryUpdate(&cfg); err != nil {
			b.t.Fatal(err)
		}
		b.must(txn)
	})
}

func expiresInAMinute(int) []byte { return header.Add(nil, header.TTL, "60") }

func TestFullDiskPacesExpiry(t *testing.T) {
	onFullDisk(t, expiresInAMinute, func(b fullBucket) {
		for range 200 {
			time.Sleep(200 * time.Millisecond)
			began := time.Now()
			_, err := call(b.t, func(done func(any, error)) { b.ReadSkipping("", func(err error) { done(nil, err) }) })
			if err != nil || time.Since(began) > tickEvery {
				b.t.Fatalf("a read returned %v after %s", err, time.Since(began))
			}
		}
		b.expectRemoved(true)
	})
}

func TestEachShortageLetsExpiryWait(t *testing.T) {
	onFullDisk(t, func(int) []byte { return header.Add(nil, header.TTL, "120") }, func(b fullBucket) {
		b.gate.expiryShort.Store(new(time.Now().Add(-time.Hour))) // Left by an expiry that waited in vain.
		time.Sleep(time.Minute)
		for b.Machine().State().Msgs == gateValues && !b.overdue() {
			b.leaveFree(0)
			time.Sleep(time.Second)
		}
		time.Sleep(time.Second)
		b.leaveFree(gateFreeBytes)
		time.Sleep(time.Minute)
		b.expectRemoved(true)
	})
}

func TestBackgroundReadLetsExpiryWaitForSpace(t *testing.T) {
	onFullDisk(t, noHeader, func(b fullBucket) {
		cfg := *b.Config()
		cfg.MaxAge, cfg.DuplicateWindow = time.Second, time.Second
		if err := (&trio{t: b.t, servers: []*Cluster{b.c}}).tryUpdate(&cfg); err != nil {
			b.t.Fatal(err)
		}
		time.Sleep(time.Millisecond)
		read := make(chan error, 1)
		b.ReadInBackground(func(err error) { read <- err })
		if err := <-read; err != nil {
			b.t.Fatal(err)
		}
		b.expectRemoved(true)
	})
}

func TestFullDiskEndsALeaseWithoutItsUndoValues(t *testing.T) {
	onFullDisk(t, func(int) []byte { return header.Add(nil, api.HeaderLease, gateLease) }, func(b fullBucket) {
		b.ProposeIn(b.Term(), stream.EncodeLeases(stream.KindLeaseExpire, gateLease), WaiterFunc(func(any, error) {}))
		time.Sleep(tickEvery)
		b.expectRemoved(false)
	})
}

func TestOneFullFollowerLimitsNoRemoval(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		disk := &fillable{FS: c.fs[2]}
		c.fs[2] = disk
		c.startAll()
		s, cfg := c.servers[0], bucket("b", 3, api.FileStorage)
		cfg.Metadata = map[string]string{api.MetadataRetain: "1h"}
		create(t, s, cfg)
		disk.full.Store(true)
		time.Sleep(5 * time.Second)
		if !s.upkeep.removals.Scarce() {
			t.Error("a peer's lack of space is not known")
		}
		if room := s.upkeep.removals.Left(waitStream(t, s, "KV_b").diskQuorum()); room != quota.Ample {
			t.Errorf("one full follower limits removals to %+v", room)
		}
	})
}

// The first estimate stops at the room, and charges the whole bucket. That must not refuse a transaction that comes to fit.
func TestHeldTransactionIsCountedAgainWhenSpaceReturns(t *testing.T) {
	onFullDisk(t, noHeader, func(b fullBucket) {
		var writes []byte
		for i := range int(b.c.upkeep.removals.Left(b.diskQuorum()).Last/gateValueBytes) + 4 {
			writes = stream.AppendMember(writes, gateKey(i), kv.Delete.Header(), nil)
		}
		outcome := b.submit(stream.EncodeTxn(nil, [][]byte{writes}))
		time.Sleep(time.Second)
		if !b.gate.holding.Load() {
			b.t.Fatal("the transaction does not wait")
		}
		b.leaveFree(gateFreeBytes + 4<<20)
		if _, err := outcome(); err != nil {
			b.t.Fatal(err)
		}
	})
}

func TestLeaseEndsInTheLeadersTermAreChargedAsDisplaced(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		cfg := bucket("b", 1, api.FileStorage)
		cfg.Metadata = map[string]string{api.MetadataRetain: "24h"}
		b := fullBucket{Stream: create(t, start(t, Options{FS: simfs.New(1, simfs.Journal), Name: "solo"}), cfg), t: t}
		var leases []string
		for i := range uint64(3) {
			leases = append(leases, api.LeaseID(i+1, time.Hour))
			b.must(stream.EncodeLeases(stream.KindLeaseGrant, leases[i]))
			b.must(stream.AppendPublish(nil, gateKey(int(i)), header.Add(nil, api.HeaderLease, leases[i]), make([]byte, stream.StepBytes)))
		}
		before, term, entries := b.status().Applied, b.Term(), make(chan uint64, len(leases))
		b.shard.Call(func() { // On the shard's goroutine, so that all are pending together.
			for _, id := range leases {
				b.ProposeIn(term, stream.EncodeLeases(stream.KindLeaseRevoke, id), WaiterFunc(func(any, error) { entries <- b.Machine().Applied().Index }))
			}
		})
		<-entries
		<-entries
		if n := <-entries - before; n != uint64(len(leases)) {
			t.Errorf("%d leases of a full step each ended in %d log entries", len(leases), n)
		}
	})
}
