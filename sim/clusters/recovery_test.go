package clusters

import (
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simfs"
)

// survive permanently destroys all servers but one, in some runs and after all other checks. The cluster must recover
// from that server with all of its data, and accept new servers.
func (w *world) survive() {
	if w.over() || w.draw()%4 != 0 {
		return
	}
	left := w.hosts[w.draw()%uint64(len(w.hosts))]
	held := map[*bucket]map[string][]entry{}
	for _, b := range w.buckets {
		if b.Engine == "memory" || !left.holds(b) {
			continue
		}
		if !w.within(healTime, "read all of "+b.Name+" at "+left.name, func() (err error) {
			held[b], _, err = left.read(b)
			return err
		}) {
			return
		}
	}
	left.shutdown()
	for _, h := range w.hosts {
		h.cutPower(simfs.Outcome(w.draw() % 4))
	}
	w.note("only %s is left", left.name)
	if err := left.recover(); err != nil {
		w.violated(fmt.Errorf("recover from %s: %w", left.name, err))
		return
	}
	left.start()
	joins := w.hosts[(slices.Index(w.hosts, left)+1)%len(w.hosts)]
	joins.disk = simfs.New(w.draw(), simfs.Strict)
	joins.start()
	for _, h := range []*host{left, joins} {
		for _, b := range w.buckets {
			if held[b] == nil {
				continue
			}
			if !w.within(healTime, h.name+" has what "+left.name+" had of "+b.Name, func() error { return h.stillHas(b, held[b]) }) {
				return
			}
		}
	}
	c := &client{w: w, home: joins, name: "survivor", random: rand.New(rand.NewPCG(w.draw(), 0))}
	for _, b := range w.buckets {
		if held[b] != nil && !w.within(healTime, b.Name+" answers again", func() error { return c.usable(b) }) {
			return
		}
	}
}

// holds reports whether the server has a replica of a bucket.
func (h *host) holds(b *bucket) bool {
	p := h.open()
	if p == nil {
		return false
	}
	s := p.cluster.Stream("$G", kv.StreamName(b.Name))
	if s == nil {
		return false
	}
	_, has := s.Assignment().On(p.cluster.ServerID())
	return has
}

// stillHas compares a bucket with its earlier contents, ignoring keys that may have expired.
func (h *host) stillHas(b *bucket, held map[string][]entry) error {
	found, _, err := h.read(b)
	if err != nil {
		return err
	}
	for _, all := range []map[string][]entry{found, held} {
		maps.DeleteFunc(all, func(key string, _ []entry) bool { return strings.HasPrefix(key, mortal) })
	}
	if !maps.EqualFunc(found, held, slices.Equal[[]entry]) {
		return fmt.Errorf("it has %v, and had %v", found, held)
	}
	return nil
}

// recover runs "cluster recover" on a disk. If the power fails meanwhile, it runs the recovery again.
func (h *host) recover() error {
	o := cluster.Options{FS: h.disk, Dir: "/data", Name: h.name, Logger: slog.New(slog.DiscardHandler)}
	if h.w.draw()%2 == 0 {
		disk, nth := h.disk, int64(1+h.w.draw()%80)
		var calls atomic.Int64
		var crashed atomic.Pointer[simfs.FS]
		disk.SetHook(func(op simfs.Op) error {
			if op.Writes() && calls.Add(1) == nth {
				h.w.note("the recovery of %s is cut off at %s", h.name, op)
				crashed.Store(disk.CrashClone(simfs.Outcome(h.w.draw()%4), h.w.draw()))
			}
			return nil
		})
		_, err := cluster.Recover(o, true)
		disk.SetHook(nil)
		if crashed.Load() == nil || err != nil {
			return err
		}
		h.disk = crashed.Load()
		o.FS = h.disk
	}
	_, err := cluster.Recover(o, true)
	return err
}
