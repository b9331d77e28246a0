package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

func (c leaseCluster) askLock(i int, subject string, request, reply any) error {
	body, err := json.Marshal(request)
	c.check(err)
	return c.ask(i, &nats.Msg{Subject: api.Prefix + api.LockSubject + subject, Data: body}, reply)
}

// lockRequest sends a request about key k of bucket B, and requires a state.
func (c leaseCluster) lockRequest(i int, verb string, request any, want string) (reply api.LockResponse) {
	c.t.Helper()
	if err := c.askLock(i, verb+".B.k", request, &reply); err != nil || reply.State != want {
		c.t.Errorf("%s %+v: got %+v, %v; want %s", verb, request, reply.LockStatus, err, want)
	}
	return reply
}

func (c leaseCluster) acquireLock(i int, id string, wait time.Duration, want string) api.LockResponse {
	c.t.Helper()
	return c.lockRequest(i, "ACQUIRE", api.LockAcquireRequest{ID: id, Value: id, TTL: leaseTTL, Wait: wait}, want)
}

// Time is simulated, so a handover that waited for any timer would take longer than the release.
func TestLockHandoverIsImmediateThroughEveryServer(t *testing.T) {
	for _, cfg := range []jetstream.KeyValueConfig{
		{Bucket: "B", Replicas: 1},
		{Bucket: "B", Replicas: 3, Metadata: map[string]string{"cleat.reads": "lease", "cleat.retain": "1h", api.MetadataAudit: "true"}},
	} {
		synctest.Test(t, func(t *testing.T) {
			c := newLeaseCluster(t)
			_, js := c.connect(1)
			c.check(js.DeleteKeyValue(t.Context(), "B"))
			kv, err := js.CreateKeyValue(t.Context(), cfg)
			c.check(err)
			c.acquireLock(1, "0", 0, api.LockHeld)
			tokens := make(chan uint64)
			for i := 1; i <= 3; i++ {
				go func() { tokens <- c.acquireLock(i, fmt.Sprint(i), time.Minute, api.LockHeld).Token }()
				time.Sleep(300 * time.Millisecond)
			}
			var list api.LockListResponse
			c.check(c.askLock(2, "LIST.B.>", nil, &list))
			if len(list.Locks) != 1 || list.Locks[0].Value != "0" || !slices.Equal(list.Locks[0].Waiters, []string{"1", "2", "3"}) {
				t.Errorf("listed %+v", list.Locks)
			}
			for i := 1; i <= 3; i++ {
				c.lockRequest(i, "RELEASE", api.LockReleaseRequest{ID: fmt.Sprint(i - 1)}, api.LockReleased)
				released := time.Now()
				token := <-tokens
				late := time.Since(released)
				e, err := kv.Get(t.Context(), "k")
				c.check(err)
				if late > time.Millisecond || e.Revision() != token || string(e.Value()) != fmt.Sprint(i) {
					t.Errorf("waiter %d got token %d after %s; the key has %q at %d", i, token, late, e.Value(), e.Revision())
				}
			}
		})
	}
}

func TestLockDeadlines(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		_, js := c.connect(1)
		// obtain repeats an acquire until it holds the lock, which must take about one TTL.
		obtain := func(id string) (reply api.LockResponse) {
			t.Helper()
			start := time.Now()
			for i := 0; reply.State != api.LockHeld && i < 20; i++ {
				c.check(c.askLock(1+i%3, "ACQUIRE.B.k", api.LockAcquireRequest{ID: id, TTL: leaseTTL, Wait: time.Second}, &reply))
			}
			if took := time.Since(start); took < leaseTTL-time.Second/2 || took > leaseTTL+3*time.Second/2 {
				t.Fatalf("%s is %+v after %s", id, reply.LockStatus, took)
			}
			return reply
		}
		c.acquireLock(1, "stray", 0, api.LockHeld)
		held := obtain("a")

		told := make(chan api.LockResponse)
		go func() {
			told <- c.lockRequest(2, "WAIT", api.LockWaitRequest{ID: "a", Token: held.Token, Wait: time.Hour}, api.LockLost)
		}()
		time.Sleep(time.Second)
		c.acquireLock(1, "a", 0, api.LockHeld)
		_, err := js.PublishMsg(t.Context(), &nats.Msg{Subject: "$KV.B.k", Header: nats.Header{"KV-Operation": {"DEL"}}})
		c.check(err)
		if (<-told).Reason != api.LockReasonDeposed {
			t.Error("the holder was not told that it is deposed")
		}
		obtain("b")

		c.check(js.DeleteKeyValue(t.Context(), "B"))
		_, err = js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3})
		c.check(err)
		if obtain("c").Epoch == held.Epoch {
			t.Error("the recreated bucket has the same epoch")
		}
	})
}

func TestLockOfADeadHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		_, js := c.connect(1)
		kv, err := js.KeyValue(t.Context(), "B")
		c.check(err)
		for _, way := range []string{"delete", "revoke", "force"} {
			dead := c.lockRequest(1, "ACQUIRE", api.LockAcquireRequest{ID: "dead", TTL: 20 * time.Second}, api.LockHeld)
			time.Sleep(15 * time.Second)
			start, want := time.Now(), 5*time.Second
			switch way {
			case "delete":
				c.check(kv.Delete(t.Context(), "k"))
			case "revoke":
				c.check(c.ask(2, &nats.Msg{Subject: api.Prefix + "CLEAT.LEASE.REVOKE.B." + dead.Lease}, new(api.LeaseRevokeResponse)))
				err := c.ask(2, &nats.Msg{Subject: api.Prefix + "CLEAT.LEASE.RENEW.B." + dead.Lease}, nil)
				if !errors.Is(err, api.ErrLeaseNotFound) {
					t.Errorf("renewing the revoked lease: %v", err)
				}
			case "force":
				c.lockRequest(2, "RELEASE", api.LockReleaseRequest{Force: true, Token: dead.Token}, api.LockReleased)
				want = 0
			}
			for reply := new(api.LockResponse); reply.State != api.LockHeld && time.Since(start) < time.Minute; {
				c.check(c.askLock(3, "ACQUIRE.B.k", api.LockAcquireRequest{ID: "next", Wait: time.Second}, reply))
			}
			if took := time.Since(start); took < want || took > want+time.Second {
				t.Errorf("%s: the lock was free after %s, want %s", way, took, want)
			}
			c.lockRequest(3, "RELEASE", api.LockReleaseRequest{ID: "next"}, api.LockReleased)
		}
	})
}

func TestWatcherSeesTheEndOfARemovedLock(t *testing.T) {
	for _, metadata := range []map[string]string{nil, {"cleat.retain": "1h", "cleat.resume": "strict"}} {
		synctest.Test(t, func(t *testing.T) {
			c := newLeaseCluster(t)
			_, js := c.connect(1)
			kv, err := js.UpdateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3, History: 5, Metadata: metadata})
			c.check(err)
			held := c.acquireLock(1, "a", 0, api.LockHeld)
			c.lockRequest(2, "RELEASE", api.LockReleaseRequest{ID: "a"}, api.LockReleased)
			const kept = 16 // released locks, which displace this one
			time.Sleep(time.Second)
			for i := range kept {
				key := fmt.Sprint("B.other", i)
				c.check(c.askLock(1, "ACQUIRE."+key, api.LockAcquireRequest{ID: "a"}, new(api.LockResponse)))
				c.check(c.askLock(1, "RELEASE."+key, api.LockReleaseRequest{ID: "a"}, new(api.LockResponse)))
			}
			time.Sleep(15 * time.Second)
			status, err := kv.Status(t.Context())
			c.check(err)
			if _, err := kv.History(t.Context(), "k"); status.Values() != 2*kept || !errors.Is(err, jetstream.ErrKeyNotFound) {
				t.Errorf("%d revisions are left, and the key's history has the error %v", status.Values(), err)
			}
			watcher, err := kv.Watch(t.Context(), "k", jetstream.ResumeFromRevision(held.Token+1))
			c.check(err)
			if e := <-watcher.Updates(); e == nil || e.Operation() != jetstream.KeyValueDelete {
				t.Errorf("the watcher got %v", e)
			}
			c.check(watcher.Stop())
		})
	}
}

func TestLockQueueSurvivesItsLeader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		leader := c.leader()
		other := leader%3 + 1
		held := c.lockRequest(other, "ACQUIRE", api.LockAcquireRequest{ID: "a", TTL: time.Minute}, api.LockHeld)
		early := make(chan api.LockResponse)
		go func() {
			early <- c.lockRequest(other, "ACQUIRE", api.LockAcquireRequest{ID: "b", TTL: time.Minute, Wait: time.Hour}, api.LockWaiting)
		}()
		time.Sleep(time.Second)
		c.stop(leader)
		<-early
		time.Sleep(3 * time.Second)
		var renewed api.LockRenewResponse
		c.check(c.askLock(other, "RENEW.B", api.LockRenewRequest{Locks: []api.LockContender{{Key: "k", ID: "a"}, {Key: "k", ID: "b"}, {Key: "k", ID: "c"}}}, &renewed))
		if l := renewed.Locks; l[0].Token != held.Token || l[1].State != api.LockWaiting || l[2].State != api.LockLost {
			t.Errorf("got %+v", l)
		}
		for _, bad := range [][2]string{
			{"ACQUIRE.B.k", `{}`}, {"ACQUIRE.B.*", `{"id":"a"}`}, {"ACQUIRE.B.k._cleat.lease", `{"id":"a"}`},
			{"ACQUIRE.B.k", `{"id":"a","ttl":10}`}, {"WAIT.B.k", `{"id":"a","wait":-1}`}, {"RENEW.B", `{"locks":[]}`},
			{"RELEASE.B.k", `{"force":true}`}, {"RELEASE.B.k", `{"force":true,"token":1,"id":"a"}`},
		} {
			if err := c.askLock(other, bad[0], json.RawMessage(bad[1]), nil); !errors.Is(err, api.ErrLockInvalid) {
				t.Errorf("%s: got %v", bad, err)
			}
		}
	})
}
