package clusters

import (
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/config"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
)

// The operator's mistakes with volumes, names and snapshots. None of them destroys data, so none may lose a write.

// ownBucket creates a bucket that only the calling procedure uses, and writes to it. It has one replica, on h,
// unless h is nil. It returns nil if the run has failed.
func (o *operator) ownBucket(h *host, replicas int) *bucket {
	b := &bucket{Bucket: kv.Bucket{
		Name: fmt.Sprintf("%s%x", singlePrefix, o.random.Uint32()), Engine: []string{"file", "rocksdb"}[o.random.IntN(2)],
		History: 1, Replicas: replicas, MaxValueBytes: -1, MaxBytes: -1,
	}}
	b.history = &history{bucket: b.Name, keep: 1}
	cfg := b.StreamConfig()
	if h != nil {
		cfg = pinned(b, h)
	}
	if !o.create(cfg) || !o.awaitUsable(b) {
		return nil
	}
	return b
}

func (o *operator) clientOf(b *bucket) *client {
	return &client{w: o.w, home: o.host(), name: fmt.Sprintf("%s-%x", b.Name, o.random.Uint32()), random: o.random}
}

func (o *operator) awaitUsable(b *bucket) bool {
	return o.w.within(longest, "write to "+b.Name, func() error { return o.clientOf(b).usable(b) })
}

// awaitIntact waits until a bucket answers, and checks that it has kept every acknowledged write.
func (o *operator) awaitIntact(b *bucket) {
	if !o.awaitUsable(b) {
		return
	}
	if _, err := b.history.judge(0); err != nil {
		o.w.violated(err)
	}
}

// awaitSettled waits until a bucket has its configured number of replicas, all on members.
func (o *operator) awaitSettled(b *bucket) bool {
	return o.w.within(longest, "the replicas of "+b.Name+" are in place", func() error {
		p := o.host().open()
		if p == nil || p.cluster.Meta() == nil {
			return errUnknown
		}
		m := p.cluster.Meta()
		s := m.Stream(meta.Key{Account: "$G", Name: kv.StreamName(b.Name)})
		removed := func(r meta.Replica) bool { return m.Server(r.Server).Removed }
		if s == nil || s.Plan != nil || len(s.Replicas) != b.Replicas || slices.ContainsFunc(s.Replicas, removed) {
			return fmt.Errorf("%+v", s)
		}
		return nil
	})
}

// mount kills the server, if another fault has started it again, and exchanges its disk.
func (h *host) mount(disk *simfs.FS) (was *simfs.FS) {
	<-h.turn
	defer h.free()
	l := h.now()
	h.end(l, true)
	was, h.disk = h.disk.KillClone(h.w.draw()), disk
	h.bury(l)
	return was
}

// bootWithoutVolume starts a server on an empty mount point, and later on its volume again. Each of the two directories
// gets a one-replica bucket.
func (o *operator) bootWithoutVolume() {
	h := o.host()
	first := o.ownBucket(h, 1)
	if first == nil {
		return
	}
	o.w.unlucky.Store(h)
	defer o.w.unlucky.Store(nil)
	o.end1(h)
	o.w.note("%s boots without its volume", h.name)
	volume := h.mount(simfs.New(o.w.draw(), simfs.Strict))
	var second *bucket
	if o.random.IntN(3) == 0 { // The mistake is noticed while the replacement is still joining.
		h.start()
		o.pause(5 * time.Second)
	} else if o.bringBack(h) {
		o.neverEmpty([]*bucket{first})
		second = o.ownBucket(h, 1)
	}
	o.end1(h)
	o.w.note("%s has its volume again", h.name)
	mountPoint := h.mount(volume)
	if !o.bringBack(h) {
		return
	}
	o.awaitIntact(first)
	o.deleteBucket(first)
	if second == nil {
		return
	}
	if o.alone() { // Otherwise h may be down for so long that the other directory takes its place.
		o.handOver(h, mountPoint, second)
	}
	o.deleteBucket(second)
}

// handOver runs a replaced server's disk beside its successor until the bucket has moved.
func (o *operator) handOver(h *host, disk *simfs.FS, b *bucket) {
	const address = "10.0.1.3"
	cfg := *h.config
	cfg.Host, cfg.Cluster.Host = address, address
	old := &host{w: o.w, name: h.name + "'", address: address, flags: h.flags, config: &cfg, intruder: true, disk: disk, turn: make(chan struct{}, 1)}
	old.free()
	old.start()
	o.awaitSettled(b)
	old.kill()
	old.ends.Wait()
	o.awaitIntact(b)
}

// misname starts a server under the name of another one, as a copied configuration does.
func (o *operator) misname() {
	h, victim := o.two()
	b := o.ownBucket(victim, 1)
	if b == nil || !o.awaitOKToStop(h, false) {
		return
	}
	o.w.unlucky.Store(h)
	defer o.w.unlucky.Store(nil)
	runAs := func(name string, disk *simfs.FS) {
		o.w.note("%s runs as %s", h.name, name)
		h.reconfigure(func(c *config.Config) { c.ServerName = name })
		h.kill()
		if disk != nil {
			h.mount(disk)
		}
		h.start()
	}
	runAs(victim.name, nil)
	time.Sleep(2 * time.Second)
	o.pause(5 * time.Second)
	for _, witness := range o.w.hosts {
		if p := witness.open(); p != nil && p.cluster.Meta() != nil && len(p.cluster.Meta().Named(victim.name)) > 1 {
			o.w.violated(fmt.Errorf("%s knows two members named %s", witness.name, victim.name))
		}
	}
	if o.alone() && o.random.IntN(2) == 0 { // Otherwise the victim may be down, and an empty server may replace it.
		runAs(victim.name, simfs.New(o.w.draw(), simfs.Strict))
		time.Sleep(15 * time.Second)
	}
	runAs(h.name, nil)
	if o.awaitHealthy(victim, h) {
		o.awaitIntact(b)
		o.deleteBucket(b)
	}
}

// restoreAcrossRescale restores a disk from before a change of a bucket's replica count.
func (o *operator) restoreAcrossRescale() {
	counts := [][2]int{{3, 1}, {3, 1}, {3, 2}, {1, 2}, {1, 3}, {2, 1}}[o.random.IntN(6)]
	b := o.ownBucket(nil, counts[0])
	if b == nil {
		return
	}
	defer o.deleteBucket(b)
	h := o.w.leader(b)
	if h == nil {
		return
	}
	o.w.unlucky.Store(h)
	defer o.w.unlucky.Store(nil)
	snapshot, server := o.witnessedSnapshot(h)
	if snapshot == nil {
		return
	}
	// A scale-down keeps the leader. If the transfer fails, the restored server may have no replica afterwards.
	_, _ = h.call("STREAM.LEADER.STEPDOWN."+kv.StreamName(b.Name), map[string]any{"placement": map[string]string{"preferred": h.name}})
	b.Replicas = counts[1]
	o.w.note("%s changes from %d to %d replicas", b.Name, counts[0], counts[1])
	updated := o.w.within(longest, "update "+b.Name, func() error {
		_, err := o.host().call("STREAM.UPDATE."+kv.StreamName(b.Name), b.StreamConfig())
		return err
	})
	if !updated || !o.awaitSettled(b) || !o.awaitUsable(b) || !o.awaitHealthy(o.w.hosts...) {
		return
	}
	h.restore(snapshot, server)
	if !o.bringBack(h) {
		return
	}
	if b.Replicas > 1 {
		o.awaitIntact(b)
		return
	}
	o.w.within(longest, b.Name+" is served or lost", func() error { // It has lost the writes since the snapshot.
		if p := o.host().open(); p != nil {
			if s := p.cluster.Stream("$G", kv.StreamName(b.Name)); s != nil && s.Loss() != nil {
				return nil
			}
		}
		_, err := o.clientOf(b).get(b, "last")
		return err
	})
}
