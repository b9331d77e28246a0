package leaves

import (
	"encoding/json"
	"fmt"
	"maps"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/sim/simnet"
)

const originTTL = 2 * time.Minute

// outage is a bucket with a TTL at the hub, and its mirror at the edge, which has no TTL and a longer history.
type outage struct {
	*world
	origin api.StreamConfig
	mirror bucketCopy
}

func TestCutOffMirrorEndsKeysByItsOriginsTTL(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) {
				w := outage{world: newWorld(t, seed, dir)}
				defer w.startAll()()
				w.create(seed)
				w.expireWhileCutOff()
				w.raiseWhileConnected()
				w.raiseWhileCutOff()
				w.promote()
			})
		})
	}
}

func (w *outage) create(seed uint64) {
	b := kv.Bucket{Name: "o", History: 1, Replicas: 3, TTL: originTTL / 4, Engine: []string{"rocksdb", "file"}[seed%2]}
	w.origin = b.StreamConfig()
	w.origin.AllowMsgTTL = true
	w.hub.create(w.origin)
	b.Name, b.History, b.TTL = "copy", 5, 0
	cfg := b.StreamConfig()
	cfg.Subjects, cfg.Mirror = nil, &api.StreamSource{Name: "KV_o", External: &api.ExternalStream{APIPrefix: "$JS.hub.API"},
		SubjectTransforms: []api.SubjectTransform{{Source: "$KV.o.>", Destination: "$KV.copy.>"}}}
	w.edge.create(cfg)
	w.mirror = bucketCopy{site: w.edge, name: b.Name, mirror: true}
	w.setTTL(originTTL)
}

func (s *site) update(cfg api.StreamConfig) {
	body, _ := json.Marshal(cfg)
	s.mustCall("STREAM.UPDATE."+cfg.Name, string(body), new(struct{}))
}

func (w *outage) setTTL(ttl time.Duration) {
	w.origin.MaxAge = ttl
	w.hub.update(w.origin)
	time.Sleep(3 * time.Second)
}

func (w *outage) store(key, value string, block []byte) {
	w.await(key+" is stored", time.Minute, func() bool {
		w.put(key, value, block)
		time.Sleep(time.Second)
		return w.hub.keys("o")[key] == value
	})
	w.awaitCopy(w.mirror)
}

func (w *outage) cut(cut bool) { w.eachLink(w.edge.servers, func(l *simnet.Link) { l.Cut = cut }) }

func (w *outage) expect(keys ...string) {
	w.t.Helper()
	if got := slices.Sorted(maps.Keys(w.edge.keys("copy"))); !slices.Equal(got, keys) {
		w.t.Fatalf("the mirror has %v, want %v", got, keys)
	}
}

func (w *outage) expireWhileCutOff() {
	w.store("exempt", "v", header.Add(nil, header.TTL, "never"))
	w.store("renewed", "old", nil)
	w.store("token", "v", nil)
	deadline := time.Now().Add(originTTL)
	time.Sleep(originTTL / 3)
	w.store("renewed", "new", nil)
	w.cut(true)
	w.disturb()
	time.Sleep(time.Until(deadline) - 10*time.Second)
	w.expect("exempt", "renewed", "token")
	time.Sleep(time.Until(deadline))
	w.expect("exempt", "renewed")
	if n := w.edge.info("copy").State.Subjects["$KV.copy.renewed"]; n < 2 {
		w.t.Errorf("a live key has kept %d revisions", n)
	}
	time.Sleep(originTTL / 2)
	w.expect("exempt")
	w.cut(false)
	time.Sleep(30 * time.Second)
}

func (w *outage) raiseWhileConnected() {
	w.store("token", "kept", nil)
	w.setTTL(2 * originTTL)
	w.cut(true)
	time.Sleep(originTTL + 10*time.Second)
	w.expect("exempt", "token")
	if missed := w.mirror.progress().Missed; missed != nil && missed.Expired {
		w.t.Errorf("the mirror reports %+v", missed)
	}
}

func (w *outage) raiseWhileCutOff() {
	w.setTTL(4 * originTTL)
	time.Sleep(originTTL)
	w.expect("exempt")
	w.disturb()
	time.Sleep(5 * time.Second)
	w.cut(false)
	lacks := func() bool { missed := w.mirror.progress().Missed; return missed != nil && missed.Expired }
	w.await("the mirror says what it lacks", time.Minute, lacks)
	time.Sleep(2 * originTTL)
	if lacks() {
		w.t.Error("the mirror still lacks a key that its origin no longer has")
	}
}

func (w *outage) promote() {
	w.store("token", "last", nil)
	w.cut(true)
	cfg := w.edge.info("copy").Config
	cfg.Mirror, cfg.Subjects = nil, []string{"$KV.copy.>"}
	w.edge.update(cfg)
	time.Sleep(3 * originTTL)
	w.expect("exempt", "token")
	time.Sleep(originTTL + time.Second)
	w.expect("exempt")
}
