package clusters

import (
	"fmt"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/cleatkv/cleat/sim/simfs"
)

// orphan cuts the power of the server that delivers to a new watcher, and writes before the watcher has failed over.
//
// A client that has received a message recreates its consumer after a failover (see consumer.Receipt), which hides any
// revisions that the new server skips. Half of the watchers therefore start after the newest revision, with nothing to receive.
func (a *actor) orphan() {
	b := a.w.buckets[slices.IndexFunc(a.w.buckets, func(b *bucket) bool { return b.seldom })]
	lead, home := a.w.leader(b), a.host()
	for _, h := range a.w.hosts {
		if s := h.stream(b); s != nil && s.Machine() == nil {
			home = h // The leader delivers only to the clients of servers without a replica.
		}
	}
	if lead == nil || lead == home || !b.enter() {
		return
	}
	name := fmt.Sprintf("orphan%x", a.random.Uint32())
	v := &watcher{w: a.w, home: home, b: b, h: b.history, name: name, pulls: a.random.IntN(2) == 0}
	if last := b.history.known(); a.random.IntN(2) == 0 && last > 0 {
		v.whole, v.last, v.resumed = true, last, last
	}
	b.history.mu.Lock()
	b.history.watchers = append(b.history.watchers, v)
	b.history.mu.Unlock()
	a.w.watching.Go(func() {
		v.run()
		b.leave()
	})
	time.Sleep(300 * time.Millisecond) // Until the others are told of it.
	a.pause(time.Second)
	a.w.note("%s at %s is delivered to by %s", name, home.name, lead.name)
	lead.cutPower(simfs.Outcome(a.random.IntN(4)))
	c := &client{w: a.w, home: home, name: name, random: rand.New(rand.NewPCG(a.random.Uint64(), 0))}
	for i := range 20 {
		if b.leaving.Load() {
			break
		}
		c.write(b, &op{key: fmt.Sprint(name, "-", i), expect: -1}) // Keys that nobody writes again.
		time.Sleep(100 * time.Millisecond)
	}
	lead.start()
}
