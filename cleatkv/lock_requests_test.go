package cleatkv_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/lock"
	"github.com/cleatkv/cleat/test/wait"
)

// withoutLockRequests configures a server on which contenders fall back to ordinary writes.
const withoutLockRequests = `no_auth_user: old
	authorization { users: [{user: old, permissions: {publish: {deny: "$JS.API.CLEAT.LOCK.>"}}}, {user: new, password: p}] }`

// forever is a TTL that no test outlasts.
const forever = cleatkv.TTL(time.Hour)

func bothWays(t *testing.T, test func(*rig)) {
	t.Parallel()
	for name, config := range map[string]string{"server": "", "fallback": withoutLockRequests} {
		t.Run(name, func(t *testing.T) { test(newRig(t, config, jetstream.KeyValueConfig{})) })
	}
}

// awaitWaiters waits until the bucket's only lock has n waiters.
func (r *rig) awaitWaiters(n int) {
	wait.True(r, fmt.Sprint(n, " contenders wait"), func() bool {
		locks := must(lock.List(r.ctx, natskv.APIOf(r.js), "B"))
		return len(locks) == 1 && len(locks[0].Waiters) == n
	})
}

func TestLockAndUnlockAreTwoRequests(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	wait.True(r, "a pair takes two requests", func() bool { // A slow one takes more.
		before := r.nc.Stats().OutMsgs
		check(must(r.b.Lock(r.ctx, "lock")).Unlock())
		return r.nc.Stats().OutMsgs == before+2
	})
	if s := must(r.js.Stream(r.ctx, "KV_B")).CachedInfo().State; s.NumSubjects != 1 || s.Consumers != 0 {
		t.Errorf("the bucket has %d keys and %d consumers", s.NumSubjects, s.Consumers)
	}
}

func TestRenewalsTravelTogether(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	const locks = 100
	for i := range locks {
		defer must(must(cleatkv.Open(r.ctx, r.js, "B")).Lock(r.ctx, fmt.Sprint("lock", i), forever)).Unlock()
	}
	renewals := must(r.nc.SubscribeSync("$JS.API.CLEAT.LOCK.RENEW.B"))
	wait.True(r, "one request renews all locks", func() bool {
		return bytes.Count(must(renewals.NextMsgWithContext(r.ctx)).Data, []byte(`"key"`)) == locks
	})
}

func TestWaitersAreServedInOrder(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	holder := must(r.b.Campaign(r.ctx, "lock", "first", forever))
	if _, err := r.b.TryLock(r.ctx, "lock"); !errors.Is(err, cleatkv.ErrConflict) || !strings.Contains(err.Error(), `held by "first"`) {
		t.Errorf("TryLock ended with %v", err)
	}
	values, served := []string{"a", "", "canceled", "\xff\x00", "e"}, make(chan string, 5)
	impatient, cancel := context.WithCancel(r.ctx)
	var group sync.WaitGroup
	for i, value := range values {
		group.Go(func() {
			if value == "canceled" {
				if _, err := r.b.Lock(impatient, "lock", forever); !errors.Is(err, context.Canceled) {
					t.Errorf("the canceled call ended with %v", err)
				}
				return
			}
			held := must(r.b.Campaign(r.ctx, "lock", value, forever))
			served <- r.get("lock")
			check(held.Unlock())
		})
		r.awaitWaiters(i + 1)
	}
	cancel()
	r.awaitWaiters(len(values) - 1)
	check(holder.Unlock())
	group.Wait()
	for _, want := range slices.Delete(values, 2, 3) {
		if got := <-served; got != want {
			t.Errorf("%q was served instead of %q", got, want)
		}
	}
}

// Each call is canceled one request later than the previous one.
func TestCanceledCallLeavesTheLockFree(t *testing.T) {
	bothWays(t, func(r *rig) {
		for n := range int64(16) {
			ctx, cancel := context.WithCancel(r.ctx)
			var writes atomic.Int64
			r.link.onWrite.Store(new(func([]byte) bool {
				if writes.Add(1) > n {
					cancel()
				}
				return false
			}))
			if held, err := r.b.Lock(ctx, "lock", forever); err == nil {
				check(held.Unlock())
			}
			cancel()
			check(must(r.b.Lock(r.ctx, "lock", forever)).Unlock())
		}
	})
}

func TestLostLockRequestsAreRepeated(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	var seen sync.Map
	r.link.onWrite.Store(new(func(b []byte) bool {
		subject := strings.Fields(string(b) + " - -")[1]
		_, again := seen.LoadOrStore(subject, nil)
		return strings.Contains(subject, "CLEAT.LOCK.") && !again
	}))
	holder := must(r.b.Lock(r.ctx, "lock", forever))
	next := make(chan *cleatkv.Lock)
	go func() { next <- must(r.b.Lock(r.ctx, "lock", forever)) }()
	r.awaitWaiters(1)
	check(holder.Unlock())
	check((<-next).Unlock())
	if errorOf(r.kv.History(r.ctx, "lock._cleat.lease")) == nil {
		t.Error("a contender fell back to ordinary writes")
	}
}

func TestSlowRepliesKeepLocksAndLeases(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "expiring", TTL: time.Hour}))
	unleased := must(must(cleatkv.Open(r.ctx, must(jetstream.New(r.nc)), "expiring")).Lock(r.ctx, "lock"))
	leased := must(r.b.Campaign(r.ctx, "large", strings.Repeat("x", 5000))) // The server does not keep such a lock.
	held, lease, member := must(r.b.Lock(r.ctx, "lock")), must(r.b.Grant(r.ctx, 10*time.Second)), must(r.b.Register(r.ctx, "m", nil))
	r.link.lag.Store(int64(1100 * time.Millisecond))
	time.Sleep(8 * time.Second) // Unless a renewal counts, all are lost by then.
	r.link.lag.Store(0)
	if err := errors.Join(member.Err(), held.Unlock(), leased.Unlock(), unleased.Unlock(), lease.Revoke(), member.Close()); err != nil {
		t.Error(err)
	}
}

func TestBothKindsOfContenderShareALock(t *testing.T) {
	r := newRig(t, withoutLockRequests, jetstream.KeyValueConfig{})
	direct := must(cleatkv.Open(r.ctx, r.connect(nats.UserInfo("new", "p")), "B"))
	var token atomic.Uint64
	var holders atomic.Int64
	var group sync.WaitGroup
	for _, b := range []*cleatkv.Bucket{r.b, direct, r.b, direct} {
		group.Go(func() {
			for range 5 {
				held := must(b.Lock(r.ctx, "lock", forever))
				if holders.Add(1) != 1 || token.Swap(held.Token()) >= held.Token() {
					t.Errorf("the lock has two holders, or token %d is not the highest", held.Token())
				}
				time.Sleep(30 * time.Millisecond)
				check(b.Update(r.ctx, putting("data"), held.Fence()))
				holders.Add(-1)
				check(held.Unlock())
			}
		})
	}
	group.Wait()
}

func TestAWriteGrantIsEnoughToLock(t *testing.T) {
	r := newRig(t, `no_auth_user: admin
		authorization { users: [{user: admin}, {user: app, password: p, kv: [{bucket: B, keys: [lock], allow: [write]}]}] }`, jetstream.KeyValueConfig{})
	b := must(cleatkv.Open(r.ctx, r.connect(nats.UserInfo("app", "p")), "B"))
	held := must(b.Lock(r.ctx, "lock", forever))
	r.is(errorOf(b.TryLock(r.ctx, "lock")), cleatkv.ErrConflict)
	r.is(errorOf(b.TryLock(r.ctx, "other")), cleatkv.ErrDenied)
	check(r.kv.Delete(r.ctx, "lock"))
	<-held.Context().Done()
	r.is(held.Unlock(), cleatkv.ErrLost)
	check(must(b.TryLock(r.ctx, "lock")).Unlock())
}
