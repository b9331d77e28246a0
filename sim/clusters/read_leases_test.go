package clusters

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

var readMode = flag.String("reads", "", "the read mode of the buckets: index or lease; empty: lease in one seed of three")

// leaseReads reports whether the run's buckets are created with read leases.
func (w *world) leaseReads() bool {
	return *readMode == api.ReadsLease || *readMode == "" && w.seed%3 == 0
}

// leaseClock returns a clock for one life of a server. Its rate is at either end of the permitted range.
func (h *host) leaseClock() func() time.Duration {
	rate, began := []float64{0.955, 1.05}[h.w.randomOf("rate of "+h.name).IntN(2)], time.Now()
	return func() time.Duration { return time.Duration(rate * float64(time.Since(began))) }
}

// cutOffHolder keeps one server reading a key that the others write, and cuts it off while it holds a lease. Its reads do not
// wait for one another, because an unanswered one would outlast the lease. Sometimes leases are switched meanwhile.
func (a *actor) cutOffHolder() {
	b := a.w.buckets[a.random.IntN(len(a.w.buckets))]
	if !a.w.leaseReads() || !b.enter() {
		return
	}
	defer b.leave()
	holder, key, id := a.random.IntN(len(a.w.hosts)), fmt.Sprint("k", a.random.IntN(keys)), a.random.Uint32()
	var all sync.WaitGroup
	var done atomic.Bool
	for i, h := range a.w.hosts {
		c := &client{w: a.w, home: h, name: fmt.Sprintf("h%x-%d", id, i+1), size: 16, random: rand.New(rand.NewPCG(a.random.Uint64(), 0))}
		all.Go(func() {
			for ; !done.Load(); time.Sleep(time.Duration(c.random.IntN(150)) * time.Millisecond) {
				if i == holder {
					all.Go(func() { _, _ = c.get(b, key) })
				} else if i == (holder+1)%len(a.w.hosts) {
					c.write(b, &op{key: key, expect: -1})
				}
			}
		})
	}
	time.Sleep(500 * time.Millisecond)
	if a.random.IntN(3) == 0 {
		all.Go(func() { a.w.switchLeases(b) })
		time.Sleep(time.Duration(a.random.IntN(20)) * time.Millisecond)
	}
	a.w.note("%s reads %s of %s and is cut off", a.w.hosts[holder].name, key, b.Name)
	a.part([]int{holder})
	time.Sleep(time.Duration(200+a.random.IntN(1500)) * time.Millisecond)
	a.join([]int{holder})
	done.Store(true)
	all.Wait()
}

// switchLeases switches a bucket's read leases off if they are on, and on otherwise. The other settings stay.
func (w *world) switchLeases(b *bucket) {
	h := w.leader(b)
	if h == nil {
		return
	}
	s := h.stream(b)
	if s == nil {
		return
	}
	config, mode := *s.Config(), api.ReadsLease
	if config.LeaseReads() {
		mode = ""
	}
	config.Metadata = map[string]string{api.MetadataReads: mode} // The server keeps the engine.
	if b.retains() {
		config.Metadata[api.MetadataRetain] = b.Metadata[api.MetadataRetain]
	}
	w.note("%s is to have the read mode %q", b.Name, mode)
	_, _ = h.call("STREAM.UPDATE."+kv.StreamName(b.Name), config)
}

// A holder that is cut off must answer locally at first, and not at all once the others have acknowledged a change.
func TestCutOffHolderRevealsNothingOld(t *testing.T) {
	for name, change := range map[string]func(*host) error{
		"put":    func(h *host) error { _, err := h.request("$KV.b.k", "", []byte("new")); return err },
		"purge":  func(h *host) error { _, err := h.call("STREAM.PURGE.KV_b", nil); return err },
		"delete": func(h *host) error { _, err := h.call("STREAM.DELETE.KV_b", nil); return err },
	} {
		t.Run(name, func(t *testing.T) {
			script(t, 1, 3, func(t *testing.T, w *world) { changeBehindHolder(t, w, change) })
		})
	}
}

// leasedBucket creates the bucket b, with the key k, on servers that make read leases the default. It returns nil on failure.
func leasedBucket(w *world) *bucket {
	for _, h := range w.hosts {
		h.shutdown()
		h.config.KV.LeaseReads = true
		h.start()
	}
	b := &bucket{Bucket: kv.Bucket{Name: "b", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
	if !w.within(healTime, "create and write", func() error {
		_, err := w.hosts[0].call("STREAM.CREATE.KV_b", b.StreamConfig())
		if err == nil {
			_, err = w.hosts[0].request("$KV.b.k", "", []byte("old"))
		}
		return err
	}) {
		return nil
	}
	time.Sleep(time.Second)
	return b
}

func changeBehindHolder(t *testing.T, w *world, change func(*host) error) {
	b := leasedBucket(w)
	if b == nil {
		return
	}
	leader := w.leader(b)
	holder := slices.IndexFunc(w.hosts, func(h *host) bool { return h != leader && !h.open().cluster.RaftStates("")[0].Status.Leading })
	readsOld := func() bool {
		m, err := w.hosts[holder].request("$JS.API.DIRECT.GET.KV_b.$KV.b.k", "", nil)
		return err == nil && string(m.data) == "old"
	}
	readsOld() // The first read requests the lease.
	time.Sleep(50 * time.Millisecond)
	(&actor{w: w}).part([]int{holder})
	began := time.Now()
	if !readsOld() || time.Since(began) > 0 {
		t.Error("the holder does not answer locally")
	}
	if err := change(leader); err != nil || time.Since(began) > time.Second {
		t.Errorf("the change took %s: %v", time.Since(began), err)
	}
	if readsOld() {
		t.Error("the holder returns the old value after the change was acknowledged")
	}
	time.Sleep(patience + time.Second)
}

func TestKilledLeaderWithLeasesDelaysWritesForASecond(t *testing.T) {
	script(t, 1, 3, func(t *testing.T, w *world) {
		b := leasedBucket(w)
		if b == nil {
			return
		}
		for _, h := range w.hosts {
			if _, err := h.request("$JS.API.DIRECT.GET.KV_b.$KV.b.k", "", nil); err != nil {
				t.Error(err)
			}
		}
		time.Sleep(10 * time.Millisecond)
		leader, began := w.leader(b), time.Now()
		other := w.hosts[slices.IndexFunc(w.hosts, func(h *host) bool { return h != leader })]
		leader.kill()
		time.Sleep(10 * time.Millisecond) // A write that is forwarded to the dead leader has an unknown outcome.
		_, err := other.request("$KV.b.k", "", []byte("new"))
		if took := time.Since(began); err != nil || took < 500*time.Millisecond || took > time.Second {
			t.Errorf("the write took %s, want the rest of a lease and at most a second: %v", took, err)
		}
	})
}
