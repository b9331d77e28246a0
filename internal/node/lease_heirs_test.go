package node

import (
	"context"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// send makes a request on a member's connection.
func (c leaseCluster) send(nc *nats.Conn, subject, body string, header nats.Header) {
	c.t.Helper()
	ctx, cancel := context.WithTimeout(c.t.Context(), 10*time.Second)
	defer cancel()
	_, err := nc.RequestMsgWithContext(ctx, &nats.Msg{Subject: subject, Data: []byte(body), Header: header})
	c.check(err)
}

// Each name has a first connection with two keys, and a second one that inherits them.
func TestRestartedProcessDoesNotKeepInheritedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		heirs := make(map[string]*nats.Conn)
		names := []string{"again", "idle", "late", "loop", "plain", "recreated", "restarted", "rewrote", "slow", "touched"}
		for i, name := range names {
			c.member(i%3+1, name, "m."+name+".1", "m."+name+".2").Close()
		}
		time.Sleep(time.Second)
		for i, name := range names {
			heirs[name] = c.member((i+1)%3+1, name)
		}
		put := func(name, key string) { c.send(heirs[name], "$KV.B.m."+name+"."+key, "v", nil) }
		c.send(heirs["plain"], "$KV.B.plain", "v", nil)
		c.send(heirs["recreated"], "$KV.B.m.recreated.1", "", nats.Header{"KV-Operation": {"DEL"}})
		put("recreated", "1")
		put("rewrote", "1")
		for _, name := range []string{"again", "loop", "restarted", "rewrote", "slow", "touched"} {
			put(name, "new")
		}
		time.Sleep(time.Second)
		c.send(heirs["touched"], "$JS.API.CLEAT.TOUCH.B.m.touched.1", "{}", nil)
		heirs["again"].Close()
		heirs["loop"].Close()
		time.Sleep(time.Second)
		heirs["again"], heirs["loop"] = c.member(1, "again"), c.member(1, "loop", "m.loop.newer")
		time.Sleep(time.Second)
		put("again", "1")
		time.Sleep(leaseTTL - 2500*time.Millisecond)
		put("late", "new")
		time.Sleep(leaseTTL - time.Second)
		put("slow", "1")
		time.Sleep(leaseTTL)
		want := []string{
			"m.again.1", "m.again.2", "m.again.new", "m.idle.1", "m.idle.2", "m.late.1", "m.late.2", "m.late.new", "m.loop.newer",
			"m.plain.1", "m.plain.2", "m.recreated.1", "m.recreated.2", "m.restarted.new", "m.rewrote.1", "m.rewrote.2", "m.rewrote.new",
			"m.slow.1", "m.slow.2", "m.slow.new", "m.touched.1", "m.touched.2", "m.touched.new", "plain",
		}
		c.expect(1, want...)
		time.Sleep(10 * leaseTTL)
		c.expect(1, want...)
		for name, nc := range heirs {
			if !nc.IsConnected() || nc.Stats().Reconnects > 0 {
				t.Errorf("%s was disconnected", name)
			}
		}
	})
}

func TestInheritedKeysAcrossAFailover(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := newLeaseCluster(t)
		_, js := c.connect(1)
		s, err := js.Stream(t.Context(), "KV_B")
		c.check(err)
		name := s.CachedInfo().Cluster.Leader
		leader := int(name[len(name)-1] - '0')
		other := leader%3 + 1
		c.member(other, "restarted", "m.dead").Close()
		c.member(other, "reconnected", "m.1", "m.2").Close()
		time.Sleep(time.Second)
		c.member(other, "restarted", "m.live")
		c.member(other, "reconnected", "m.1", "m.3")
		time.Sleep(time.Second)
		c.stop(leader)
		time.Sleep(3 * leaseTTL)
		c.expect(other, "m.1", "m.2", "m.3", "m.live")
	})
}

func TestLeafConnectionKeepsInheritedKeys(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := leaseCluster{newTestCluster(t)}
		c.startStandalone(1, `jetstream { store_dir: "/data", domain: hub }, leafnodes { listen: "10.0.0.1:7422" }`)
		time.Sleep(time.Second)
		_, js := c.connect(1)
		_, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{api.MetadataEphemeral: "m.>"}})
		c.check(err)
		for i, key := range []string{"m.before", "m.after"} {
			if i > 0 {
				c.stop(2)
			}
			c.startStandalone(2, `leafnodes { remotes: [{ url: "nats://10.0.0.1:7422" }] }`)
			time.Sleep(2 * time.Second)
			c.send(c.member(2, ""), "$JS.hub.API.$KV.B."+key, "v", nil)
		}
		time.Sleep(time.Minute)
		c.expect(1, "m.after", "m.before")
	})
}
