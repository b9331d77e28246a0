package export

import (
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
)

func TestWatchTellsLostKeysFromDeletedOnes(t *testing.T) {
	const whole, rest, key = `{"a":"1","db":{"allow":[],"v":"2"}}`, `{"a":"1"}`, "app.db.v"
	for name, c := range map[string]struct {
		remove         func(*fleet)
		lost, unmarked bool
	}{
		"delete":       {remove: func(f *fleet) { f.check(f.store.Delete(f.ctx, key)) }},
		"compaction":   {remove: func(f *fleet) { f.check(f.store.Delete(f.ctx, key)); f.compact() }, unmarked: true},
		"key purge":    {remove: func(f *fleet) { f.check(f.store.Purge(f.ctx, key)); f.compact() }, unmarked: true},
		"own TTL":      {remove: func(f *fleet) { f.put(key, "2", jetstream.WithMsgTTL(time.Second)); f.awaitGone(key, func() {}) }},
		"stream purge": {remove: func(f *fleet) { f.purge("app.db.>") }, lost: true},
		"bucket TTL":   {remove: func(f *fleet) { f.expire(key, "app.a", "app._shape") }, lost: true},
	} {
		for _, retain := range []string{"", "1h"} {
			t.Run(fmt.Sprintf("%s,retain=%s", name, retain), func(t *testing.T) {
				t.Parallel()
				f := newFleet(t, jetstream.KeyValueConfig{LimitMarkerTTL: time.Hour, Metadata: map[string]string{api.MetadataRetain: retain}})
				f.apply(f.plan("app", whole))
				allowEmpty := nested("app")
				allowEmpty.AllowEmpty = true
				running, stopped, overriding := f.newHost(nested("app")), f.newHost(nested("app")), f.newHost(allowEmpty)
				for _, h := range []*host{running, stopped, overriding} {
					h.awaitText(whole)
				}
				stopped.halt()
				c.remove(f)
				stopped.start()
				overriding.awaitText(rest)
				doubtful := c.unmarked && retain == ""
				if warned := f.newHost(nested("app")).awaitText(rest).warned; warned != (c.lost || doubtful) {
					t.Errorf("the new host has warned: %t", warned)
				}
				if c.lost {
					running.awaitHold()
					stopped.awaitHold()
					f.check(f.store.Delete(f.ctx, key)) // The operator accepts the loss.
				}
				running.awaitText(rest)
				if warned := stopped.awaitText(rest).warned; warned != doubtful {
					t.Errorf("the restarted host has warned: %t", warned)
				}
			})
		}
	}
}

func TestNewHostWarnsOfALostShape(t *testing.T) {
	f := newFleet(t, jetstream.KeyValueConfig{Metadata: map[string]string{api.MetadataRetain: "1h"}})
	f.apply(f.plan("app", `{"a":"x","b":"y"}`))
	f.put("plain.a", "x")
	f.expire("app._shape", "app.a", "plain.a")
	if !f.newHost(nested("app")).awaitText(`{"a":"x"}`).warned {
		t.Error("the host got a part of the file without a warning")
	}
	if f.newHost(nested("plain")).awaitText(`{"a":"x"}`).warned {
		t.Error("keys that never had a shape cause a warning")
	}
}

func TestRestartedWatchEmptiesItsFileOnlyAfterDeletes(t *testing.T) {
	template, err := ParseTemplate("t", []byte("{{len .}}"))
	if err != nil {
		t.Fatal(err)
	}
	for _, purged := range []bool{false, true} {
		f := newFleet(t, jetstream.KeyValueConfig{})
		f.apply(f.plan("app", `{"a":1,"b":2}`))
		empty := map[*host]string{
			f.newHost(nested("app")):                                   "{}",
			f.newHost(Renderer{Filter: "app.>", Format: keyfile.JSON}): "{}",
			f.newHost(Renderer{Filter: "app.>", Template: template}):   "0",
		}
		for h := range empty {
			h.await("a file", func(d delivery) bool { return d.text != "" })
			h.halt()
		}
		f.check(f.store.Delete(f.ctx, "app._shape"))
		f.check(f.store.Delete(f.ctx, "app.a"))
		if purged {
			f.purge("app.b")
		} else {
			f.check(f.store.Delete(f.ctx, "app.b"))
		}
		for h, text := range empty {
			h.start()
			if purged {
				h.awaitHold()
			} else {
				h.awaitText(text)
			}
		}
	}
}

func TestSectionFindsAShapeThatComesLater(t *testing.T) {
	f := newFleet(t, jetstream.KeyValueConfig{})
	h := f.newHost(nested("app.db"))
	h.awaitText("{}")
	f.apply(f.plan("app.db", `{"v":"1"}`))
	h.awaitText(`{"v":"1"}`)
	f.apply(f.plan("app", `{"db":{"v":"2"}}`)) // It prunes the section's own shape.
	h.awaitText(`{"v":"2"}`)
	f.apply(f.plan("app", `{"db":{"v":2}}`)) // Only the enclosing shape changes.
	h.awaitText(`{"v":2}`)
}

func TestDeletedSectionLeavesNothing(t *testing.T) {
	f := newFleet(t, jetstream.KeyValueConfig{})
	f.apply(f.plan("app", `{"a":1,"db":{"allow":[],"v":1}}`))
	h := f.newHost(nested("app.db"))
	h.awaitText(`{"allow":[],"v":1}`)
	f.check(f.store.Delete(f.ctx, "app.db.v"))
	h.awaitText("{}")
	f.apply(f.plan("app", `{"db":{"v":2}}`))
	h.awaitText(`{"v":2}`)
	f.apply(f.plan("app", `{"a":1}`)) // The shape no longer has the section.
	h.awaitText("{}")
}

func TestSectionOutlivesItsPartOfTheShape(t *testing.T) {
	for _, lost := range []bool{false, true} {
		f := newFleet(t, jetstream.KeyValueConfig{})
		f.apply(f.plan("app", `{"a":1,"db":{"v":"1"}}`))
		running, stopped := f.newHost(nested("app.db")), f.newHost(nested("app.db"))
		running.awaitText(`{"v":"1"}`)
		stopped.awaitText(`{"v":"1"}`)
		stopped.halt()
		if lost {
			f.purge("app._shape")
		} else { // as a rollback or an import without --prune does
			f.put("app._shape", `{"cleat_shape":1,"type":"mapping"}`)
		}
		f.put("app.db.v", "new")
		stopped.start()
		for _, h := range []*host{running, stopped} {
			if lost && (h == running || keepsMarks(t)) {
				h.awaitHold()
			} else {
				h.awaitText(`{"v":"new"}`)
			}
		}
	}
}

// gate is a dialer that can be closed.
type gate struct{ closed atomic.Bool }

func (g *gate) Dial(network, address string) (net.Conn, error) {
	if g.closed.Load() {
		return nil, net.ErrClosed
	}
	return net.Dial(network, address)
}

func TestWatchAfterAnOutage(t *testing.T) {
	f, g := newFleet(t, jetstream.KeyValueConfig{History: 2}), new(gate)
	f.apply(f.plan("app", `{"a":1,"b":2,"c":3}`))
	remote := *f
	remote.connect(f.Conn.ConnectedUrl(), nats.SetCustomDialer(g), nats.MaxReconnects(-1), nats.ReconnectWait(time.Millisecond))
	h := remote.newHost(nested("app"))
	h.awaitText(`{"a":1,"b":2,"c":3}`)
	offline := func(meanwhile func()) {
		g.closed.Store(true)
		f.check(remote.Conn.ForceReconnect())
		meanwhile()
		g.closed.Store(false)
	}
	offline(func() { f.check(f.store.Delete(f.ctx, "app.a")); f.compact() })
	h.awaitText(`{"b":2,"c":3}`)
	offline(func() { f.purge("app.b") })
	h.awaitHold()
}
