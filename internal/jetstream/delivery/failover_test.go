package delivery

import (
	"encoding/json"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// The record of a peer's watchers follows its announcements and its reachability.
func TestFailoverTracksLostWatchers(t *testing.T) {
	away := map[uint64]bool{}
	f := &failover{remote: make(map[watcherKey]*remoteWatcher), wake: make(chan struct{}, 1), reachable: func(id uint64) bool { return !away[id] }}
	setUp := func(server uint64, up bool) {
		away[server] = !up
		f.peerChanged(server, "", up)
	}
	receive := func(from uint64, u watcherUpdate) {
		t.Helper()
		u.Account, u.Stream = "$G", "KV_b"
		b, err := json.Marshal(u)
		if err != nil {
			t.Fatal(err)
		}
		if err := f.receive(from, b); err != nil {
			t.Fatal(err)
		}
	}
	active := func(names ...string) (u watcherUpdate) {
		for _, n := range names {
			u.Active = append(u.Active, watcherState{Config: api.ConsumerConfig{Name: n, DeliverSubject: "_INBOX." + n}})
		}
		return u
	}
	due := func(after time.Duration, want ...string) {
		t.Helper()
		got := f.due(time.Now().Add(after))
		for _, name := range want {
			k := watcherKey{"$G", "KV_b", name}
			if w := got[k]; w == nil || w.Config.DeliverSubject != "_INBOX."+name {
				t.Errorf("%s is not due: %+v", name, w)
			}
		}
		if len(got) != len(want) {
			t.Errorf("%d are due, not %d", len(got), len(want))
		}
	}
	receive(1, active("a", "b", "c"))
	receive(2, active("d"))
	due(time.Minute)

	setUp(1, false)
	due(0) // The connection may come back.
	due(time.Second, "a", "b", "c")

	setUp(1, true)
	receive(1, active("b")) // Server 1 has only b now: it restarted, or a and c moved.
	due(time.Second, "a", "c")

	receive(2, watcherUpdate{Ended: []string{"a"}}) // It was not server 2's.
	receive(2, watcherUpdate{Lost: []string{"d", "b"}})
	due(time.Second, "a", "c", "d")

	receive(1, watcherUpdate{Ended: []string{"a", "b"}})
	due(time.Second, "c", "d")

	setUp(1, false)
	receive(1, active("e")) // Its last frame arrives after it was reported lost.
	due(time.Second, "c", "d", "e")
	setUp(1, true)
	receive(1, active("e")) // It reconnected and announced its watchers again.
	due(time.Second, "c", "d")

	orphans := active("c", "e", "f")
	orphans.Active, orphans.Orphans = nil, orphans.Active
	receive(3, orphans) // It does not know that server 1 has e.
	due(time.Second, "c", "d", "f")
	moved := active("g")
	moved.Lost, moved.Active, moved.Orphans = []string{"g"}, nil, moved.Active
	receive(4, moved) // It lost its replica; this server got its own after g was announced.
	due(time.Second, "c", "d", "f", "g")
	receive(1, watcherUpdate{Ended: []string{"e"}})
	due(forgetAfter + time.Minute)
	if len(f.remote) != 0 || f.lost != 0 {
		t.Errorf("%d are remembered, %d of them lost", len(f.remote), f.lost)
	}
	if f.receive(1, []byte("{")) == nil {
		t.Error("a malformed frame is accepted")
	}
}

// A leader is notified of a lost watcher once, and again after it was unreachable.
func TestFailoverNotifiesEachLeaderOnce(t *testing.T) {
	k := watcherKey{"$G", "KV_b", "a"}
	w := &remoteWatcher{server: 1, lost: time.Now()}
	f := &failover{remote: map[watcherKey]*remoteWatcher{k: w}, lost: 1, wake: make(chan struct{}, 1)}
	for i, c := range []struct {
		leader uint64
		want   bool
	}{{0, false}, {2, true}, {2, false}, {3, true}, {3, false}} {
		if got := f.markPassed(k, w, c.leader); got != c.want {
			t.Errorf("%d: notified leader %d: %v", i, c.leader, got)
		}
	}
	f.peerChanged(3, "", false)
	f.peerChanged(3, "", true)
	if !f.markPassed(k, w, 3) {
		t.Error("a restarted leader is not notified")
	}
	f.forget(k)
	f.peerChanged(3, "", false)
	if f.markPassed(k, w, 3) {
		t.Error("a leader is notified of a watcher that is no longer lost")
	}
}

// Released servers send and save watchers with these keys.
func TestWatcherUpdateEncoding(t *testing.T) {
	state := watcherState{Start: consumer.Start{Seq: 1, Snap: 2}, Delivered: consumer.Mark{Consumer: 3, Stream: 4, Active: 5}}
	config, _ := json.Marshal(state.Config)
	one := `[{"Config":` + string(config) + `,"Start":{"Seq":1,"Snap":2},"Delivered":{"Consumer":3,"Stream":4,"Active":5}}]`
	want := `{"Account":"A","Stream":"S","Began":` + one + `,"Ended":["e"],"Lost":["l"],"Orphans":` + one + `,"Ask":true}`
	got, err := json.Marshal(watcherUpdate{
		Account: "A", Stream: "S", Active: []watcherState{state}, Ended: []string{"e"}, Lost: []string{"l"},
		Orphans: []watcherState{state}, Sync: true,
	})
	if err != nil || string(got) != want {
		t.Errorf("got %s, %v; want %s", got, err, want)
	}
}
