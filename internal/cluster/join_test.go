package cluster

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// A server requests to join, loses its disk, and joins under the same name before the first request is handled.
func TestLateJoinDisplacesNoLivingServer(t *testing.T) {
	synctest.Test(t, testLateJoinDisplacesNoLivingServer)
}

func testLateJoinDisplacesNoLivingServer(t *testing.T) {
	c := newTrio(t, 3)
	c.formatRecorded()
	via, lives := c.servers[0], c.servers[2]
	eventually(t, "they are connected", func() bool { return via.IsUp(lives.ServerID()) })
	dead := lives.ServerID() + 1
	for range 50 {
		requestJoin(t, via, dead, fmt.Sprintf(`{"server": {"id": %d, "name": "n2", "route": %q}}`, dead, c.routes[2]))
		time.Sleep(10 * time.Millisecond)
		if via.Meta().Server(lives.ServerID()).Removed {
			t.Fatal("a server that is gone took the place of one that lives")
		}
	}
}

// Features that need every server's support, such as transactions, stay available while a server joins.
func TestJoinKeepsTheFormat(t *testing.T) { synctest.Test(t, testJoinKeepsTheFormat) }

func testJoinKeepsTheFormat(t *testing.T) {
	c := newTrio(t, 3)
	c.formatRecorded()
	start(t, Options{Name: "n3", Route: c.route(c.newAddress(), c.routes...)})
	eventually(t, "it joins", func() bool { return len(c.servers[0].Meta().Servers()) == 4 })
	if !c.servers[0].Understands(meta.Format) {
		t.Error("the cluster has fallen back to an earlier format")
	}
}

// A server loses its disk twice, and the request of its last incarnation overtakes that of the previous one.
func TestOvertakenJoinDisplacesNobody(t *testing.T) {
	for name, gap := range map[string]time.Duration{"both wait for one read": 0, "after the successor has joined": time.Second} {
		runInBubble(t, name, func(t *testing.T) {
			c := newTrio(t, 3)
			c.formatRecorded()
			via, first := c.servers[0], c.servers[2].ServerID()
			c.servers[2].Close()
			time.Sleep(5 * time.Second) // It may have led.
			const last, between = 7, 8
			for _, id := range []uint64{last, between} {
				greetAs(t, via, id, fmt.Sprint("greeting", id), fmt.Sprintf(`{"meta_latest": %d}`, meta.Format))
				requestJoin(t, via, id, fmt.Sprintf(`{"server": {"id": %d, "name": "n2"}, "run": 1, "replaces": %d}`, id, first))
				time.Sleep(gap)
			}
			time.Sleep(time.Second)
			if s := via.Meta().Server(last); s == nil || s.Removed {
				t.Errorf("the last one is %+v", s)
			}
		})
	}
}

// A removed server receives no meta group snapshot, so it cannot learn of its removal from one.
func TestServerRemovedBeforeItHasTheState(t *testing.T) {
	for name, down := range map[string]bool{"connected": false, "down": true} {
		runInBubble(t, name, func(t *testing.T) {
			c := newTrio(t, 3)
			disk, address, stopped := &spoiler{FS: vfs.NewMem()}, c.newAddress(), make(chan error, 3)
			disk.left.Store(1000)
			boot := func() *Cluster {
				return start(t, Options{FS: disk, Name: "n3", Route: c.route(address, c.routes...), OnFatal: func(err error) { stopped <- err }})
			}
			s := boot()
			eventually(t, "it is admitted", func() bool { return !s.Identity().Blank() })
			time.Sleep(5 * time.Second)
			if down {
				s.Close()
			}
			insist(t, "it is removed", func(done func(error)) { c.servers[0].RemoveServer(s.ServerID(), done) })
			time.Sleep(time.Second)
			if down {
				s = boot()
			}
			eventually(t, "it stops", func() bool { return len(stopped) > 0 })
			if err := <-stopped; !strings.Contains(err.Error(), "was removed") {
				t.Error(err)
			}
			s.Close()
			disk.left.Store(0)
			for range 2 {
				s = boot()
				eventually(t, "it takes part", func() bool { return s.MetaHealthy() == nil })
				s.Close()
			}
			if n := len(c.servers[0].Meta().AllServers()); n != 5 {
				t.Errorf("%d servers were members, want 5", n)
			}
		})
	}
}

// A server is replaced before it receives the snapshot, and its service manager keeps restarting it.
func TestReplacedServerLeavesItsSuccessorAlone(t *testing.T) {
	synctest.Test(t, testReplacedServerLeavesItsSuccessorAlone)
}

func testReplacedServerLeavesItsSuccessorAlone(t *testing.T) {
	c := newTrio(t, 3)
	c.formatRecorded()
	disk, address := &spoiler{FS: vfs.NewMem()}, c.newAddress()
	run := func() {
		s := start(t, Options{FS: disk, Name: "n3", Route: c.route(address, c.routes...), OnFatal: func(error) {}})
		time.Sleep(10 * time.Second)
		s.Close()
	}
	disk.left.Store(1000)
	run()
	successor := start(t, Options{Name: "n3", Route: c.route(c.newAddress(), c.routes...)})
	eventually(t, "the successor takes part", func() bool { return successor.MetaHealthy() == nil })
	run()
	run()
	if c.servers[0].Meta().Server(successor.ServerID()).Removed {
		t.Error("the successor was displaced")
	}
}

// greetAs makes s accept a handshake with the given JSON from another server.
func greetAs(t *testing.T, s *Cluster, server uint64, name, greeting string) {
	t.Helper()
	if err := (peerHandler{s}).Greet(peer.Hello{Server: server, Name: name, Extra: []byte(greeting)}); err != nil {
		t.Fatal(err)
	}
}

// requestJoin delivers a join request with the given JSON to s.
func requestJoin(t *testing.T, s *Cluster, from uint64, request string) {
	t.Helper()
	if err := (peerHandler{s}).Frame(from, peer.KindJoin, []byte(request)); err != nil {
		t.Fatal(err)
	}
}
