package cluster

import (
	"encoding/json"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/meta"
)

// A server asks to join, loses its disk, and joins under the same name before the first request is dealt with.
func TestLateJoinDisplacesNoLivingServer(t *testing.T) {
	synctest.Test(t, testLateJoinDisplacesNoLivingServer)
}

func testLateJoinDisplacesNoLivingServer(t *testing.T) {
	c := newTrio(t, 3)
	c.formatRecorded()
	via, lives := c.servers[0], c.servers[2]
	eventually(t, "they are connected", func() bool { return via.isUp(lives.id.server) })
	dead := lives.self()
	dead.ID++
	request, err := json.Marshal(joinRequest{Server: &dead})
	if err != nil {
		t.Fatal(err)
	}
	for range 50 {
		if err := via.bootstrapper.receiveJoin(dead.ID, request); err != nil {
			t.Fatal(err)
		}
		if time.Sleep(10 * time.Millisecond); via.Meta().Server(lives.id.server).Removed {
			t.Fatal("a server that is gone took the place of one that lives")
		}
	}
}

// Transactions, and all else that every server has to understand, go on while one joins.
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

// Servers of format 5 record formats, redirect plans and compare the meta group only if all others greet with exactly 5.
func TestGreetingSuitsFormat5(t *testing.T) {
	var g greeting
	if err := json.Unmarshal(peerHandler{New(Options{Route: &Route{}})}.Hello(), &g); err != nil {
		t.Fatal(err)
	}
	if g.MetaFormat != 5 || g.format() != meta.Format {
		t.Errorf("it greets with %d, and is taken for %d", g.MetaFormat, g.format())
	}
}
