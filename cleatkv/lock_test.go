package cleatkv_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

func TestManyLocksOnOneConnection(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	const locks, contenders = 20, 3
	var group sync.WaitGroup
	for i := range locks {
		var holders, token atomic.Int64
		for range contenders {
			group.Go(func() {
				lock := must(r.b.Lock(r.ctx, fmt.Sprint("lock", i), cleatkv.TTL(30*time.Second)))
				if own := int64(lock.Token()); holders.Add(1) != 1 || token.Swap(own) >= own {
					t.Errorf("lock %d has two holders, or token %d is not the highest", i, own)
				}
				check(r.b.Update(lock.Context(), putting("data"), lock.Fence()))
				holders.Add(-1)
				check(lock.Unlock())
			})
		}
	}
	group.Wait()
	if n := r.nc.NumSubscriptions(); n != 1 {
		t.Errorf("%d subscriptions are left", n)
	}
}

// A claim takes several round trips, which together exceed a distant waiter's turn.
func TestDistantWaiterIsNotStarved(t *testing.T) {
	r := newRig(t, withoutLockRequests, jetstream.KeyValueConfig{})
	near := must(cleatkv.Open(r.ctx, r.js, "B"))
	ctx, cancel := context.WithCancel(r.ctx)
	var group sync.WaitGroup
	defer group.Wait()
	defer cancel()
	first := must(near.Lock(ctx, "lock"))
	for range 3 {
		group.Go(func() {
			for ctx.Err() == nil {
				if lock, err := near.Lock(ctx, "lock"); err == nil {
					time.Sleep(time.Second)
					check(lock.Unlock())
				}
			}
		})
	}
	group.Go(func() {
		defer cancel()
		lock, err := r.b.Campaign(ctx, "lock", "distant")
		r.link.delay.Store(0)
		if err != nil {
			t.Error(err)
			return
		}
		check(lock.Unlock())
	})
	wait.True(r, "the distant waiter has queued", func() bool { return strings.Contains(r.queue(), "distant") })
	r.link.delay.Store(int64(250 * time.Millisecond))
	check(first.Unlock())
	<-ctx.Done()
}

func TestSkippedWaiterReturnsToTheFront(t *testing.T) {
	r := newRig(t, withoutLockRequests, jetstream.KeyValueConfig{})
	holder := must(r.b.Lock(r.ctx, "lock"))
	next := make(chan *cleatkv.Lock)
	go func() { next <- must(r.b.Campaign(r.ctx, "lock", "skipped")) }()
	queued := func() bool { return strings.Contains(r.queue(), "skipped") }
	wait.True(r, "the waiter has queued", queued)
	must(r.js.PublishMsg(r.ctx, &nats.Msg{Subject: "$KV.B.lock._cleat.queue", Header: nats.Header{"KV-Operation": {"DEL"}}, Data: []byte(`["id later"]`)}))
	wait.True(r, "the waiter has queued again", queued)
	if !strings.HasSuffix(r.queue(), `"id later"]`) {
		t.Errorf("the queue is %s", r.queue())
	}
	check(holder.Unlock())
	check((<-next).Unlock())
}

// queue returns the waiters for the key "lock" as JSON.
func (r *rig) queue() string {
	m, err := must(r.js.Stream(r.ctx, "KV_B")).GetLastMsgForSubject(r.ctx, "$KV.B.lock._cleat.queue")
	if err != nil {
		return ""
	}
	return string(m.Data)
}

func TestFenceRejectsAFormerHolder(t *testing.T) {
	for name, maxAge := range map[string]time.Duration{"leased": 0, "rewritten": 4 * time.Second} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, "", jetstream.KeyValueConfig{TTL: maxAge})
			waiting, cancel := context.WithCancel(r.ctx)
			lock := must(r.b.Lock(waiting, "lock"))
			cancel()
			wait.True(r, "the holder rewrites its key", func() bool {
				return maxAge == 0 || must(r.kv.Get(r.ctx, "lock")).Revision() > lock.Token()
			})
			check(r.b.Update(lock.Context(), putting("early"), lock.Fence()))
			r.is(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
				check(r.kv.Delete(r.ctx, "lock"))
				return putting("late")(tx)
			}, lock.Fence()), cleatkv.ErrLost)
			<-lock.Context().Done()
			r.is(context.Cause(lock.Context()), cleatkv.ErrLost)
			r.is(lock.Unlock(), cleatkv.ErrLost)
			if r.get("late") != "" {
				t.Error("the late write was stored")
			}
		})
	}
}

func TestContextsEndBeforeTheLease(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	const ttl = 4 * time.Second
	lock, lease := must(r.b.Lock(r.ctx, "lock", cleatkv.TTL(ttl))), must(r.b.Grant(r.ctx, ttl))
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error { tx.Put("leased", []byte("v"), lease.Attach()); return nil }))
	time.Sleep(ttl)
	check(errors.Join(lock.Context().Err(), lease.Context().Err()))
	r.disconnect()
	for key, ctx := range map[string]context.Context{"lock": lock.Context(), "leased": lease.Context()} {
		wait.True(r, key+" expires", func() bool { return r.get(key) == "" })
		select {
		case <-ctx.Done():
		default:
			t.Errorf("the context of %s outlived its lease", key)
		}
	}
	r.link.down.Store(false)
	r.is(lock.Unlock(), cleatkv.ErrLost)
	r.is(lease.Revoke(), cleatkv.ErrLost)
}

func TestWaiterOutwaitsTheHolderOfAnEarlierEpoch(t *testing.T) {
	for name, connected := range map[string]bool{"connected": true, "disconnected": false} {
		t.Run(name, func(t *testing.T) { bothWays(t, func(r *rig) { outwaitEarlierEpoch(r, connected) }) })
	}
}

func outwaitEarlierEpoch(r *rig, connected bool) {
	t := r.T
	holder := must(r.b.Lock(r.ctx, "lock", cleatkv.TTL(5*time.Second)))
	other := &rig{T: t, link: new(link)}
	js := r.connect(nats.SetCustomDialer(other.link), nats.MaxReconnects(-1), nats.ReconnectWait(10*time.Millisecond))
	other.nc = js.Conn()
	next := make(chan *cleatkv.Lock)
	go func() {
		lock, err := must(cleatkv.Open(r.ctx, js, "B")).Lock(r.ctx, "lock", cleatkv.TTL(2*time.Second))
		if err != nil && (!connected || !errors.Is(err, cleatkv.ErrNotFound)) {
			t.Error(err)
		}
		next <- lock
	}()
	r.awaitWaiters(1)
	r.disconnect()
	if !connected {
		other.disconnect()
	}
	r.recreate()
	other.link.down.Store(false)
	successor := <-next
	if successor != nil && holder.Context().Err() == nil {
		t.Error("the lock has two holders")
	}
	r.link.down.Store(false)
	<-holder.Context().Done()
	r.is(holder.Unlock(), cleatkv.ErrLost)
	if successor != nil {
		_ = successor.Unlock() // Its short TTL may have passed on a slow machine.
	}
}

func TestRegistrationIsRepeated(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{Metadata: map[string]string{"cleat.ephemeral": "m"}})
	first := must(r.b.Register(r.ctx, "m", []byte("first"), cleatkv.TTL(2*time.Second)))
	for i, lose := range []func(){
		func() { check(r.kv.Delete(r.ctx, "m")) },
		func() {
			r.disconnect()
			wait.True(r, "the key expires", func() bool { return r.get("m") == "" && errors.Is(first.Err(), cleatkv.ErrUnavailable) })
			r.link.down.Store(false)
		},
		func() {
			second := must(r.b.Register(r.ctx, "m", []byte("second")))
			wait.True(r, "the first yields", func() bool { return errors.Is(first.Err(), cleatkv.ErrConflict) && r.get("m") == "second" })
			check(second.Close())
		},
		r.recreate,
		func() { r.put("m", "overwritten") },
	} {
		lose()
		wait.True(r, fmt.Sprint("the key is back after loss ", i), func() bool { return r.get("m") == "first" && first.Err() == nil })
	}
	check(first.Close())
	if r.get("m") != "" {
		t.Error("the key outlived its registration")
	}
}
