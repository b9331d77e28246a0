package cleatkv_test

import (
	"bytes"
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/wait"
)

func TestReleasesContinueAfterAnOutage(t *testing.T) {
	bothWays(t, func(r *rig) {
		b := must(cleatkv.Open(r.ctx, must(jetstream.New(r.nc, jetstream.WithDefaultTimeout(2*time.Second))), "B"))
		held, member := must(b.Lock(r.ctx, "lock", forever)), must(b.Register(r.ctx, "member", []byte("v"), forever))
		r.link.onWrite.Store(new(func([]byte) bool { return true }))
		r.is(held.Unlock(), cleatkv.ErrUnavailable)
		r.is(member.Close(), cleatkv.ErrUnavailable)
		r.link.onWrite.Store(nil)
		check(must(r.b.Lock(r.ctx, "lock")).Unlock())
		wait.True(r, "the registration is gone", func() bool { return r.get("member") == "" })
	})
}

func TestLateAcquireDoesNotTakeTheLock(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	for name, call := range map[string]func(ctx context.Context){
		"unlocked": func(context.Context) { check(must(r.b.Lock(r.ctx, "lock", forever)).Unlock()) },
		"canceled": func(ctx context.Context) { r.is(errorOf(r.b.Lock(ctx, "lock", forever)), nil) },
		"busy": func(context.Context) {
			defer must(must(cleatkv.Open(r.ctx, r.js, "B")).Lock(r.ctx, "lock")).Unlock()
			r.is(errorOf(r.b.TryLock(r.ctx, "lock", forever)), cleatkv.ErrConflict)
		},
	} {
		ctx, cancel := context.WithCancel(r.ctx)
		var delayed atomic.Pointer[string]
		r.link.onWrite.Store(new(func(b []byte) bool {
			_, request, found := strings.Cut(string(b), "LOCK.ACQUIRE")
			if !found || delayed.Load() != nil {
				return false
			}
			delayed.Store(&strings.Split(request, "\r\n")[1])
			cancel()
			return true
		}))
		call(ctx)
		cancel()
		reply := must(r.nc.RequestWithContext(r.ctx, "$JS.API.CLEAT.LOCK.ACQUIRE.B.lock", []byte(*delayed.Load())))
		if !bytes.Contains(reply.Data, []byte(`"lost"`)) {
			t.Fatalf("%s: the late acquire got %s", name, reply.Data)
		}
	}
}

// withoutDeadline returns a context that ends with the rig's, but reports no deadline.
func (r *rig) withoutDeadline() context.Context {
	ctx, cancel := context.WithCancel(r.Context())
	context.AfterFunc(r.ctx, cancel)
	return ctx
}

func TestLockWaitsForDataUntilItsDeadline(t *testing.T) {
	bothWays(t, func(r *rig) {
		r.put("order", "paid")
		patient := make(chan error, 1)
		go func() {
			held, err := r.b.Campaign(r.ctx, "order", "host-a")
			if err == nil {
				err = held.Unlock()
			}
			patient <- err
		}()
		ctx, cancel := context.WithTimeout(r.ctx, 9*time.Second) // A call without a deadline has failed by then.
		defer cancel()
		err := errorOf(r.b.Lock(ctx, "order"))
		r.is(err, cleatkv.ErrConflict)
		if !errors.Is(err, context.DeadlineExceeded) || !strings.Contains(err.Error(), api.LockHintOccupied) {
			r.Errorf("got error %q, want the deadline and the advice for a key that holds data", err)
		}
		check(r.kv.Delete(r.ctx, "order"))
		if err := <-patient; err != nil {
			r.Errorf("the candidate did not outwait the data: %v", err)
		}
	})
}

func TestQueuedContenderLearnsThatTheKeyHoldsData(t *testing.T) {
	bothWays(t, func(r *rig) {
		held, queued := must(r.b.Lock(r.ctx, "order", forever)), make(chan error)
		go func() { queued <- errorOf(r.b.Lock(r.withoutDeadline(), "order", forever)) }()
		r.awaitWaiters(1)
		r.put("order", "paid")
		<-held.Context().Done()
		r.is(held.Unlock(), cleatkv.ErrLost)
		for _, err := range []error{<-queued, errorOf(r.b.TryLock(r.ctx, "order"))} {
			r.is(err, cleatkv.ErrConflict)
			if !strings.Contains(err.Error(), api.LockHintOccupied) || r.get("order") != "paid" {
				r.Errorf("the call ended with %v, and the value is %q", err, r.get("order"))
			}
		}
	})
}

// A program without this package may lock by creating a key with a TTL.
func TestLockWaitsForAValueThatExpires(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{LimitMarkerTTL: time.Minute})
	must(r.kv.Create(r.ctx, "lock", nil, jetstream.KeyTTL(8*time.Second)))
	check(must(r.b.Lock(r.withoutDeadline(), "lock")).Unlock())
}
