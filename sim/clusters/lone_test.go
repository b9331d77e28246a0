package clusters

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
)

// rest makes a bucket with one replica, leaves it alone while the log of its server goes on without it, and comes back to it after a
// restart.
func (a *actor) rest() {
	name := fmt.Sprintf("lone%x", a.random.Uint32())
	b := &bucket{Bucket: kv.Bucket{Name: name, Engine: []string{"file", "rocksdb"}[a.random.IntN(2)], History: 1, Replicas: 1, MaxValueBytes: -1, MaxBytes: -1}}
	b.history = &history{bucket: name, keep: 1}
	c := &client{w: a.w, home: a.host(), name: name, random: rand.New(rand.NewPCG(a.random.Uint64(), 0))}
	ready := func(what string) bool {
		return a.w.within(longest, what+name, func() error {
			_, err := c.home.call("STREAM.CREATE."+kv.StreamName(name), b.StreamConfig())
			if err == nil {
				err = c.usable(b)
			}
			return err
		})
	}
	if !ready("make ") {
		return
	}
	large := &client{w: a.w, home: c.home, name: name + "-large", random: c.random, size: 128 << 10}
	for range 8 { // Until the log has left the segments behind in which this bucket was heard of last.
		if other := a.w.buckets[0]; other.enter() {
			for range 8 {
				large.write(other, &op{key: "large", expect: -1})
			}
			other.leave()
		}
		time.Sleep(3 * time.Second)
	}
	if lead := a.w.leader(b); lead != nil {
		a.w.note("%s comes back to %s", lead.name, name)
		lead.kill()
		lead.start()
	}
	if !ready("come back to ") {
		return
	}
	if _, err := b.history.judge(0); err != nil {
		a.w.violated(err)
	}
	a.w.within(longest, "delete "+name, func() error {
		_, err := c.home.call("STREAM.DELETE."+kv.StreamName(name), nil)
		if r := (*refusal)(nil); errors.As(err, &r) && int(r.what.ErrCode) == notFound {
			return nil // An earlier try has succeeded.
		}
		return err
	})
}
