package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
)

const leaseTTL = 4 * time.Second

// leaseCluster is three servers with the replicated bucket B, whose keys below "m" are ephemeral.
type leaseCluster struct{ *testCluster }

func newLeaseCluster(t *testing.T) leaseCluster {
	c := leaseCluster{newTestCluster(t)}
	for i := 1; i <= 3; i++ {
		c.boot(i)
	}
	time.Sleep(10 * time.Second)
	_, js := c.connect(1)
	_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Replicas: 3,
		Metadata: map[string]string{api.MetadataEphemeral: "m.>", api.MetadataSessionTTL: leaseTTL.String()}})
	c.check(err)
	return c
}

func (c leaseCluster) boot(i int) { c.start(i, `jetstream { store_dir: "/data" }`, 1, 2, 3) }

func (c leaseCluster) check(err error) {
	c.t.Helper()
	if err != nil {
		c.t.Fatal(err)
	}
}

// ask sends a request through server i and decodes the reply, or returns the error in it.
func (c leaseCluster) ask(i int, m *nats.Msg, reply any) error {
	nc, _ := c.connect(i)
	defer nc.Close()
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second) // RequestMsg uses pooled timers; see ask.
	defer cancel()
	answer, err := nc.RequestMsgWithContext(ctx, m)
	if err != nil {
		return err
	}
	var h api.Header
	c.check(json.Unmarshal(answer.Data, &h))
	if h.Error != nil {
		return h.Error
	}
	return json.Unmarshal(answer.Data, reply)
}

// grant returns a new lease that has the keys.
func (c leaseCluster) grant(keys ...string) string {
	var l api.LeaseResponse
	c.check(c.ask(1, &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.GRANT.B", Data: fmt.Appendf(nil, `{"ttl":%d}`, leaseTTL)}, &l))
	for _, key := range keys {
		c.check(c.ask(2, &nats.Msg{Subject: "$KV.B." + key, Header: nats.Header{api.HeaderLease: {l.ID}}}, new(struct{})))
	}
	return l.ID
}

func (c leaseCluster) renew(i int, id string) error {
	return c.ask(i, &nats.Msg{Subject: "$JS.API.CLEAT.LEASE.RENEW.B." + id}, new(struct{}))
}

// member connects to server i with a name, and writes the keys.
func (c leaseCluster) member(i int, name string, keys ...string) *nats.Conn {
	nc, js := c.connect(i, nats.Name(name))
	for _, key := range keys {
		_, err := js.Publish(c.t.Context(), "$KV.B."+key, []byte("v"))
		c.check(err)
	}
	time.Sleep(time.Millisecond)
	return nc
}

func (c leaseCluster) expect(i int, want ...string) {
	c.t.Helper()
	nc, js := c.connect(i)
	defer nc.Close()
	kv, err := js.KeyValue(c.t.Context(), "B")
	c.check(err)
	got, err := kv.Keys(c.t.Context())
	slices.Sort(got)
	if err != nil && !errors.Is(err, jetstream.ErrNoKeysFound) || !slices.Equal(got, want) {
		c.t.Fatalf("keys %v, want %v (%v)", got, want, err)
	}
}

func (c leaseCluster) leader() (i int) {
	var info jetstream.StreamInfo
	c.check(c.ask(1, &nats.Msg{Subject: "$JS.API.STREAM.INFO.KV_B"}, &info))
	_, err := fmt.Sscanf(info.Cluster.Leader, "n%d", &i)
	c.check(err)
	return i
}

func TestLeaseLifetime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		id := c.grant("a", "b")
		for i := range 6 {
			time.Sleep(leaseTTL - 100*time.Millisecond)
			c.check(c.renew(1+i%3, id))
		}

		// An outage that is longer than the TTL does not count, although the leader stays up.
		leader := c.leader()
		others := []int{leader%3 + 1, (leader+1)%3 + 1}
		for _, i := range others {
			c.stop(i)
		}
		time.Sleep(3 * leaseTTL)
		for _, i := range others {
			c.boot(i)
		}
		err := c.renew(leader, id)
		for n := 0; n < 5 && errors.Is(err, api.ErrUnavailable); n++ {
			err = c.renew(leader, id)
		}
		c.check(err)
		time.Sleep(leaseTTL - 100*time.Millisecond)
		c.expect(leader, "a", "b")
		time.Sleep(time.Second)
		c.expect(leader)
		if err := c.renew(leader, id); !errors.Is(err, api.ErrLeaseNotFound) {
			t.Fatalf("renewal after the end: %v", err)
		}
	})
}

func TestElectionsDoNotKeepADeadHolder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.grant("dead")
		live := c.grant("live")
		c.member(1, "dead", "m.dead").Close()
		c.member(2, "live", "m.live")
		for range stream.LeaseExtensionsMax + 3 {
			c.check(c.renew(1, live))
			time.Sleep(leaseTTL / 4)
			c.check(c.ask(1, &nats.Msg{Subject: "$JS.API.STREAM.LEADER.STEPDOWN.KV_B"}, new(struct{})))
			time.Sleep(leaseTTL / 4)
		}
		c.expect(1, "live", "m.live")
	})
}

func TestEphemeralKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.member(1, "", "m.stays")
		closing := []*nats.Conn{
			c.member(1, "", "m.anonymous", "plain"), c.member(2, "gone", "m.gone"), c.member(3, "", "m.rewritten"),
			c.member(1, "back", "m.back"), c.member(2, "twin", "m.twin1"), c.member(3, "cleat CLI", "m.tool"),
		}
		c.member(3, "twin", "m.twin2")
		for _, nc := range closing {
			nc.Close()
		}
		time.Sleep(time.Second)
		c.member(2, "back")
		c.member(2, "", "m.rewritten")
		c.member(2, "cleat CLI")
		time.Sleep(leaseTTL - time.Second - 100*time.Millisecond)
		c.expect(1, "m.anonymous", "m.back", "m.gone", "m.rewritten", "m.stays", "m.tool", "m.twin1", "m.twin2", "plain")
		time.Sleep(time.Second)
		c.expect(1, "m.back", "m.rewritten", "m.stays", "m.twin2", "plain")
	})
}

func TestEphemeralKeysSurviveRollingRestart(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		c.member(1, "moves", "m.moves")
		c.member(1, "dies", "m.dies")
		for i := 1; i <= 3; i++ {
			var stopping sync.WaitGroup
			stopping.Go(func() { c.stop(i) })
			time.Sleep(2 * time.Second) // The server has sent its clients away, and may still be draining.
			c.member(i%3+1, "moves")
			stopping.Wait()
			time.Sleep(2 * leaseTTL)
			c.expect(i%3+1, "m.moves")
			c.boot(i)
			time.Sleep(3 * time.Second)
		}
	})
}
