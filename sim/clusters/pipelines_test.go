package clusters

import (
	"fmt"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simnet"
)

// pipeline has a client write without waiting for replies. Meanwhile one link of its server may stall, and leadership
// may move to another server and back.
func (a *actor) pipeline() {
	b := a.w.buckets[a.random.IntN(len(a.w.buckets))]
	if !b.enter() {
		return
	}
	defer b.leave()
	home, other := a.two()
	c := &client{w: a.w, home: home, name: fmt.Sprintf("p%x", a.random.Uint32()), random: rand.New(rand.NewPCG(a.random.Uint64(), 0))}
	var writing sync.WaitGroup
	defer writing.Wait()
	writing.Go(func() { c.pipeline(b, 4*time.Second) })
	lead := a.w.leader(b)
	if lead == nil || lead == home || a.random.IntN(4) == 0 {
		return
	}
	a.pause(time.Second)
	a.w.note("%s to %s is cut while %s writes to %s", home.name, lead.name, c.name, b.Name)
	a.w.wire.Change(home.address, lead.address, func(l *simnet.Link) { l.Cut = true })
	for _, next := range []*host{other, lead} {
		a.pause(time.Second)
		_ = lead.handOver(b, next) // Other faults may keep it from happening.
		time.Sleep(500 * time.Millisecond)
	}
	a.w.note("%s to %s is well", home.name, lead.name)
	a.w.wire.Change(home.address, lead.address, (*simnet.Link).Heal)
}

// handOver transfers a bucket's leadership to another server.
func (h *host) handOver(b *bucket, to *host) error {
	_, err := h.call("STREAM.LEADER.STEPDOWN."+kv.StreamName(b.Name), map[string]any{"placement": map[string]any{"preferred": to.name}})
	return err
}

// pipeline puts for a while over one connection, and returns when all puts have ended.
func (c *client) pipeline(b *bucket, span time.Duration) {
	var answers sync.WaitGroup
	defer answers.Wait()
	var last *op
	for l, end := c.home.now(), time.Now().Add(span); l != nil && time.Now().Before(end); {
		c.wrote++
		o := b.history.start(&op{
			who: c.name + "@" + c.home.name, key: fmt.Sprint("k", c.random.IntN(keys)), value: fmt.Sprint(c.name, "-", c.wrote),
			write: true, expect: -1, after: last,
		})
		wait := l.send(kv.Subject(b.Name, o.key), "Sim-Write: "+o.value, fill(o.value, 16))
		answers.Go(func() {
			var e entry
			m, err := wait()
			if err == nil {
				e.rev, err = m.result()
			}
			b.history.finish(o, e, err)
			c.count(b, o)
		})
		last = o
		time.Sleep(time.Duration(c.random.Int64N(1 + int64(pause)>>c.random.IntN(3))))
	}
}

// inOrder checks that what a client sent without waiting is stored in the order in which it was sent.
func (j *judge) inOrder() error {
	for _, o := range j.h.ops {
		before := o.after
		for before != nil && before.rev == 0 {
			before = before.after
		}
		if before != nil && o.rev != 0 && o.rev < before.rev {
			return broken([]*op{before, o}, "%s: a write is stored at %d, behind a later one of its client at %d", j.h.bucket, before.rev, o.rev)
		}
	}
	return nil
}
