package routes

import (
	"encoding/json"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/peer"
)

// link delivers interest and client URLs to another server's routes, unless its queue is full.
type link struct {
	servers
	to   *Routes
	full atomic.Bool
}

func (*link) Told(uint64, string) json.RawMessage { return nil }

func (l *link) SendPeer(_ uint64, _ peer.Lane, kind peer.Kind, build func([]byte) []byte) error {
	if l.full.Load() {
		return peer.ErrFull
	}
	if kind == peer.KindClientURLs {
		return l.to.learnURLs(&l.to.clients, 1, build(nil))
	}
	if kind != peer.KindInterest {
		return nil
	}
	return l.to.learn(1, build(nil))
}

func TestInterestSurvivesFullQueue(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		receiver := &Routes{broker: broker.New(), far: make(map[uint64]*far)}
		l := &link{to: receiver}
		sender := &Routes{cluster: l, local: make(map[interest]bool), far: make(map[uint64]*far)}
		has := func(subject string) bool { return receiver.broker.Account("A").Interest(subject, "") }
		sender.sendInterest(2)
		sender.changed(interest{account: "A", subject: "old"}, true)
		if !has("old") {
			t.Fatal("the first subscription was not announced")
		}

		l.full.Store(true)
		sender.changed(interest{account: "A", subject: "new"}, true)
		sender.changed(interest{account: "A", subject: "old"}, false)
		time.Sleep(time.Second)
		l.full.Store(false)
		time.Sleep(time.Second)
		if !has("new") || has("old") {
			t.Fatalf("after the queue has drained: new is %t, old is %t", has("new"), has("old"))
		}
		sender.changed(interest{account: "A", subject: "later"}, true)
		if !has("later") {
			t.Error("later subscriptions are not announced")
		}
	})
}

func TestExcludedServerIsNotAdvertised(t *testing.T) {
	receiver := &Routes{broker: broker.New(), far: make(map[uint64]*far), clients: addresses{known: make(map[uint64][]string)}}
	var advertised []string
	receiver.Advertise(nil, func(urls []string) { advertised = urls })
	sender := &Routes{cluster: &link{to: receiver}, far: make(map[uint64]*far), clients: addresses{kind: peer.KindClientURLs}}
	sender.sendInterest(2)
	sender.Advertise([]string{"n1:4222"}, nil)
	for _, excluded := range []bool{false, true, false} {
		sender.SetExcluded(excluded)
		if excluded != (len(advertised) == 0) {
			t.Errorf("excluded is %t, and the peer advertises %v", excluded, advertised)
		}
	}
}
