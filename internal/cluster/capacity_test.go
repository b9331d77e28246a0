package cluster

import (
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
)

// A server of the previous release drops meta.Reservations.Servers, and could reach another verdict than its peers.
func TestCommandsNameOtherServersLimitsOnlyFromTheirFormat(t *testing.T) {
	for name, held := range map[string]bool{"held": true, "finalized": false} {
		runInBubble(t, name, func(t *testing.T) {
			c := prepareTrio(t, 3)
			c.more = func(o *Options) { o.HoldFormat = held }
			c.startAll()
			s := c.servers[0]
			eventually(t, "the limits and the format are known", func() bool {
				return len(s.otherLimits(s.Meta(), api.FileStorage, 1000)) == 2 && s.Understands(meta.FormatReplicas) != held
			})
			l, _, refused := s.reserve("$G", bucket("b", 3, api.FileStorage), meta.Limits{Reserve: &meta.Reservations{Server: 1000}}, Demand{})
			if refused != nil || (len(l.Reserve.Servers) == 0) != held {
				t.Errorf("the command has the limits %+v, error %v", l.Reserve, refused)
			}
		})
	}
}

// A server of the previous release closes the connection at a frame that it does not know.
func TestRolledBackServerIsNotAskedForRoom(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		c := prepareTrio(t, 3)
		c.more = holdFormat
		c.startAll()
		s, other := c.servers[0], c.servers[1].ServerID()
		eventually(t, "the limits are known", func() bool { return s.capacity.mayRefuse(other, api.MemoryStorage) })
		var frames atomic.Int32
		c.servers[1].Handle(peer.KindCapacity, func(from uint64, _ []byte) error {
			if from == s.ServerID() {
				frames.Add(1)
			}
			return nil
		})
		announce := func() (arrived bool) {
			before := frames.Load()
			s.capacity.announce(other)
			time.Sleep(time.Second)
			return frames.Load() > before
		}
		if !announce() {
			t.Fatal("a current server has received no limits")
		}
		s.AcceptPeer(peer.Hello{Server: other, Name: "n1"}, peers.Greeting{MetaLatest: meta.FormatMin})
		time.Sleep(time.Second) // for frames in flight
		if announce() {
			t.Error("the rolled-back server has received a frame")
		}
		if _, known := s.capacity.limitsOf(other); known {
			t.Error("the limits of the rolled-back server still count")
		}
	})
}

func TestPromisedRoomIsHeldUntilItsReplicaIsComplete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const size = 40 << 20
		c := start(t, Options{Name: "solo", Allowance: func() (memory, file int64) { return -1, 100 << 20 }})
		room := func() int64 {
			return c.capacity.promise(&roomQuestion{Account: "$G", Stream: "KV_other", Storage: api.FileStorage})
		}
		cfg, all := bucket("b", 1, api.FileStorage), room()
		holds := func() bool { return room() < all-size/2 }
		demand := func(d Demand) {
			c.newRoomSearch("$G", cfg, d).run(func([]uint64) []uint64 { return []uint64{c.ServerID()} }, func() {})
			synctest.Wait()
		}
		demand(Demand{Bytes: size, Unverified: true})
		if holds() {
			t.Fatal("an unverified size holds room")
		}
		demand(Demand{Bytes: size})
		if !holds() {
			t.Fatal("a promise holds no room")
		}
		create(t, c, cfg)
		if holds() {
			t.Error("a complete replica still holds room")
		}
	})
}
