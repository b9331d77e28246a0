package cluster

import (
	"bytes"
	"fmt"
	"io"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/transfer"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/storage/memory"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
	pb "go.etcd.io/raft/v3/raftpb"
)

// fallBehind stops server i and has the others go on until what it lacks is not in their logs any more.
func (c *trio) fallBehind(i int, name, subject string) {
	c.t.Helper()
	had := c.servers[i].Stream("$G", name).Machine().Applied().Index
	before := c.servers[i].Stream("$G", name).Assignment() // A replacement that is begun meanwhile has no log to cut.
	c.servers[i].Close()
	other := (i + 1) % len(c.servers)
	for n := range keepEntriesOfReplica + 200 {
		c.putAnywhere(other, name, fmt.Sprint(subject, n%50), strings.Repeat(fmt.Sprint(n), 100))
	}
	for j, s := range c.servers {
		st := s.Stream("$G", name)
		if _, has := before.On(s.ServerID()); j == i || !has {
			continue
		}
		eventually(c.t, "the log is cut", func() bool { // The leader waits until it misses the other one.
			if err := st.Machine().Checkpoint(); err != nil {
				c.t.Fatal(err)
			}
			st.shard.Call(st.rep.Load().Compact)
			l, _ := s.Log.State(st.id)
			return l.First > had+1
		})
	}
}

// keepEntriesOfReplica is the LogKept of a trio.
const keepEntriesOfReplica = 1024

// The power is cut at many places while a replica takes in a state: the server finds the old state or the
// new one, never a part of both, knows what it has voted, and catches up.
func TestSnapshotCrashEveryStep(t *testing.T) { synctest.Test(t, testSnapshotCrashEveryStep) }

func testSnapshotCrashEveryStep(t *testing.T) {
	c := prepareTrio(t, 3)
	disk := simfs.New(1, simfs.Journal)
	c.fs[2] = disk
	c.startAll()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	for n := range 60 {
		c.putAnywhere(n%3, "KV_b", fmt.Sprintf("$KV.b.old%d", n), strings.Repeat("v", 2000))
	}
	c.settled("KV_b", 3)
	was, _ := c.servers[2].Stream("$G", "KV_b").Assignment().On(c.servers[2].ServerID())
	old := c.servers[2].Stream("$G", "KV_b").Machine().Applied().Index
	c.fallBehind(2, "KV_b", "$KV.b.k")

	// A cut behind each write to what comes in, and to what is made of it.
	type cut struct {
		where string
		disk  *simfs.FS
	}
	var mu sync.Mutex
	var cuts []cut
	incoming := 0
	disk.SetHook(func(op simfs.Op) error {
		mu.Lock()
		defer mu.Unlock()
		if op.Writes() && strings.Contains(op.Path, "/"+host.StreamsDir+"/") && strings.Contains(op.Path, "/block-") {
			incoming++
		}
		if incoming > 0 && op.Writes() && !strings.Contains(op.Path, "/meta/") {
			cuts = append(cuts, cut{op.String(), disk.CrashClone(simfs.Outcome(len(cuts)%4), uint64(len(cuts)))})
		}
		return nil
	})
	c.start(2)
	c.formed(2)
	c.settled("KV_b", 3)
	disk.SetHook(nil)
	now := c.servers[2].Stream("$G", "KV_b").Machine().Applied().Index
	if incoming == 0 || len(cuts) < 10 {
		t.Fatalf("%d operations on what came in, %d cuts: no state was sent", incoming, len(cuts))
	}
	t.Logf("%d cuts", len(cuts))
	for _, s := range c.servers {
		s.Close()
	}

	// Alone, it commits nothing: what it has is what the crash left.
	news := 0
	for k, cut := range cuts {
		c.fs[2] = cut.disk
		c.start(2)
		c.formed(2)
		var s *Stream
		eventually(t, "the stream is known", func() bool {
			s = c.servers[2].Stream("$G", "KV_b")
			return s != nil && s.Machine() != nil
		})
		at := s.Machine().Applied().Index
		if at >= now-5 {
			news++
		} else if at > old {
			t.Errorf("cut %d, at %s: a state at %d, where the old one was at %d and the new one at %d", k, cut.where, at, old, now)
		}
		for done := false; !done; {
			var err error
			if _, done, err = s.local.Load().engine.(storage.Scrubber).Scrub(1 << 30); err != nil {
				t.Fatalf("cut %d, at %s: %v", k, cut.where, err)
			}
		}
		if s.health.state().NeedsLog() {
			t.Errorf("cut %d, at %s: the replica is lost: %v", k, cut.where, s.health.get().Cause)
		}
		c.servers[2].Close()
	}
	if news == 0 || news == len(cuts) {
		t.Errorf("%d of %d cuts found the new state: not all steps were met", news, len(cuts))
	}
	c.start(0)
	c.start(1)
	c.fs[2] = cuts[len(cuts)/2].disk
	c.start(2)
	c.formed(2)
	if is, _ := c.settled("KV_b", 3).On(c.servers[2].ServerID()); is.ID != was.ID {
		t.Errorf("replica %d has taken the place of %d", is.ID, was.ID)
	}
}

// spoiler is the disk of a server on which arriving snapshots are corrupted for a while; see start.
type spoiler struct {
	vfs.FS
	left atomic.Int32 // so many snapshots
}

// intercept makes a server that has not started lose the first byte of those snapshots.
func (s *spoiler) intercept(c *Cluster) {
	sn := c.snapshots
	sn.transfers = transfer.New(transfer.Options{
		Post: sn.post, Go: c.Go, Ctx: c.Ctx, Admit: sn.admit,
		Consume: func(a *transfer.Arrival) error {
			if s.left.Add(-1) >= 0 {
				_, _ = io.CopyN(io.Discard, a, 1)
			}
			return sn.receive(a)
		},
	})
}

// spoilers gives each server one as its disk.
func (c *trio) spoilers() []*spoiler {
	disks := make([]*spoiler, len(c.fs))
	for i := range c.fs {
		disks[i] = &spoiler{FS: c.fs[i]}
		c.fs[i] = disks[i]
	}
	return disks
}

// rottingDisk corrupts the next blocks that a stream creates.
type rottingDisk struct {
	vfs.FS
	left atomic.Int32 // so many files
}

func (s *rottingDisk) OpenReadWrite(name string, category vfs.DiskWriteCategory, opts ...vfs.OpenOption) (vfs.File, error) {
	_, missing := s.Stat(name)
	f, err := s.FS.OpenReadWrite(name, category, opts...)
	if err == nil && missing != nil && strings.Contains(name, host.StreamsDir+"/") && strings.Contains(name, "/block-") && s.left.Add(-1) >= 0 {
		f = spoiledFile{f}
	}
	return f, err
}

type spoiledFile struct{ vfs.File }

func (f spoiledFile) WriteAt(b []byte, offset int64) (int, error) {
	b = bytes.Clone(b)
	b[len(b)/2] ^= 8
	return f.File.WriteAt(b, offset)
}

// check stages a state and compares it with its message, as a receiver does.
func check(state io.Reader, trailer []byte) error {
	staged, err := memory.New().StageSnapshot(state)
	if err == nil {
		_, err = snapshotMessage(trailer, staged.Applied())
	}
	return err
}

// A state that is damaged on its way into this server's disk does not get at what is there: the replica
// goes on as it is, and is sent another one.
func TestDamagedSnapshotReplacesNothing(t *testing.T) {
	synctest.Test(t, testDamagedSnapshotReplacesNothing)
}

func testDamagedSnapshotReplacesNothing(t *testing.T) {
	c := prepareTrio(t, 3)
	disk := &rottingDisk{FS: vfs.NewMem()}
	c.fs[2] = disk
	c.startAll()
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	before := c.settled("KV_b", 3)
	c.fallBehind(2, "KV_b", "$KV.b.k")
	disk.left.Store(2)
	c.start(2)
	c.formed(2)
	s := waitStream(t, c.servers[2], "KV_b")
	eventually(t, "damaged states were sent", func() bool { return disk.left.Load() <= 0 })
	if r := s.rep.Load(); r == nil || r.Status().Stopped != nil || s.health.state().NeedsLog() {
		t.Fatal("a damaged state stopped the replica")
	}
	after := c.settled("KV_b", 3)
	for i, r := range after.Replicas {
		if r != before.Replicas[i] {
			t.Errorf("replicas %v, then %v", before.Replicas, after.Replicas)
		}
	}
	if n := disk.left.Load(); n >= 0 {
		t.Errorf("%d files: no sound state was sent", n)
	}
}

// What a state must be before Raft hears of it: whole, readable to its end, and at the place that its
// message says.
func TestSnapshotIsCheckedBeforeUse(t *testing.T) {
	at := storage.Applied{Index: 50, Term: 3, Conf: host.GenesisEntry([]uint64{1, 2, 3}).Conf}
	var state bytes.Buffer
	sw, err := storage.NewSnapshotWriter(&state, storage.SnapshotState{Applied: at, LastSeq: 1, LastTime: 9, Msgs: 1, Bytes: (&storage.Message{Seq: 1, Time: 9, Subject: "a", Data: []byte("v")}).Size()})
	if err == nil {
		err = sw.Message(&storage.Message{Seq: 1, Time: 9, Subject: "a", Data: []byte("v")})
	}
	if err == nil {
		err = sw.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	message := func(index, term uint64) []byte {
		conf := &pb.ConfState{Voters: []uint64{1, 2, 3}}
		return peer.AppendMessage(nil, 7, &pb.Message{
			Type: pb.MsgSnap.Enum(), To: new(uint64(2)), From: new(uint64(1)), Term: new(uint64(4)),
			Snapshot: &pb.Snapshot{Metadata: &pb.SnapshotMetadata{Index: &index, Term: &term, ConfState: conf}},
		})
	}
	whole := state.Bytes()
	if err := check(bytes.NewReader(whole), message(50, 3)); err != nil {
		t.Fatal(err)
	}
	for name, c := range map[string]struct {
		state   []byte
		trailer []byte
	}{
		"an earlier place": {whole, message(49, 3)},
		"another term":     {whole, message(50, 4)},
		"truncated":        {whole[:len(whole)-1], message(50, 3)},
		"empty":            {nil, message(50, 3)},
		"no message":       {whole, nil},
	} {
		if err := check(bytes.NewReader(c.state), c.trailer); err == nil {
			t.Errorf("%s: taken for sound", name)
		}
	}
	for i := range whole {
		spoiled := bytes.Clone(whole)
		spoiled[i] ^= 0x10
		if err := check(io.MultiReader(bytes.NewReader(spoiled)), message(50, 3)); err == nil {
			t.Errorf("byte %d changed: taken for sound", i)
		}
	}
}

// A member that can not be sent a state costs a try now and then, not one at every heartbeat.
func TestSnapshotRetriesWait(t *testing.T) {
	s := New(Options{}).snapshots
	key := memberOf{7, 2}
	var waits []time.Duration
	for range 8 {
		s.ended(key, io.ErrUnexpectedEOF)
		waits = append(waits, s.failed[key].wait)
	}
	if waits[0] != snapRetryMin || waits[1] != 2*snapRetryMin || waits[7] != snapRetryMax {
		t.Errorf("waits %v", waits)
	}
	if s.ended(key, nil); len(s.failed) > 0 {
		t.Error("a success is not the end of waiting")
	}
}

// A state for a server that is gone for good is not held on to: few are sent at a time, and others wait behind it.
func TestNoStateForRemovedServer(t *testing.T) { synctest.Test(t, testNoStateForRemovedServer) }

func testNoStateForRemovedServer(t *testing.T) {
	c := newTrio(t, 4)
	gone, member := c.servers[3].ServerID(), c.servers[3].Identity().Member
	c.servers[3].Close()
	s := c.servers[0].snapshots
	ended := make(chan error, 1)
	m := &pb.Message{Type: pb.MsgSnap.Enum(), To: &member}
	g := c.servers[0].metaGroup
	if err := s.begin(g, g.rep.Load(), gone, m, func() error { return nil }, func(err error) { ended <- err }); err != nil {
		t.Fatal(err)
	}
	insist(t, "the server is removed", func(done func(error)) { c.servers[0].RemoveServer(gone, done) }) // It may have led.
	select {
	case err := <-ended:
		if err == nil {
			t.Error("sent to nobody")
		}
	case <-time.After(10 * time.Second):
		t.Error("it is still being sent")
	}
}

// A state that was made after its receiver had been removed is refused, and does not wait for a Raft that will never ask for it.
func TestStateWithoutItsReceiverIsRefused(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.startAll()
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		c.settled("KV_b", 3)
		var state bytes.Buffer
		at, err := c.servers[0].Stream("$G", "KV_b").Machine().WriteSnapshot(&state)
		if err != nil {
			t.Fatal(err)
		}
		conf := &pb.ConfState{Voters: []uint64{1}, VotersOutgoing: []uint64{2}, Learners: []uint64{3}}
		for member, taken := range map[uint64]bool{1: true, 2: true, 3: true, 4: false} {
			m := &pb.Message{Type: pb.MsgSnap.Enum(), To: &member}
			m.Snapshot = &pb.Snapshot{Metadata: &pb.SnapshotMetadata{Index: &at.Index, Term: &at.Term, ConfState: conf}}
			if err := check(bytes.NewReader(state.Bytes()), peer.AppendMessage(nil, 1, m)); (err == nil) != taken {
				t.Errorf("for member %d: %v", member, err)
			}
		}
	})
}

// A state that Raft has no use for does not hold one of its sender's few slots.
func TestIgnoredStateIsReleased(t *testing.T) {
	for name, termsAgo := range map[string]uint64{"nothing new": 0, "of an earlier term": 1} {
		runInBubble(t, name, func(t *testing.T) {
			c := newTrio(t, 3)
			create(t, c.servers[0], bucket("b", 3, api.FileStorage))
			c.settled("KV_b", 3)
			lead := c.leaderOf("KV_b")
			s, to := c.servers[lead].Stream("$G", "KV_b"), (lead+1)%3
			r, began := s.rep.Load(), time.Now()
			m := &pb.Message{Type: pb.MsgSnap.Enum(), From: new(r.ID()), To: new(c.memberOf(to, "KV_b")), Term: new(r.Status().Term - termsAgo)}
			_, err := s.c.snapshots.transmit(s.group, r, c.servers[to].ServerID(), m, func() error { return nil })
			if took := time.Since(began); err != nil || took > 100*time.Millisecond {
				t.Errorf("ended after %s: %v", took, err)
			}
		})
	}
}
