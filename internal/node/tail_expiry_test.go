package node

import (
	"context"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

const tailTTL = 10 * time.Second

// tailReader is a program that keeps a set of keys from the output of "kv watch", and checks each event.
type tailReader struct {
	sync.Mutex
	t        *testing.T
	written  map[string]time.Time
	revision uint64
	expiries int
}

func (r *tailReader) take(e jetstream.KeyValueEntry) error {
	r.Lock()
	defer r.Unlock()
	written, live := r.written[e.Key()]
	expiry := e.Operation() == jetstream.KeyValuePurge
	switch {
	case e.Revision() < r.revision || (e.Revision() == r.revision && !expiry):
		r.t.Errorf("%s %s at revision %d follows revision %d", e.Operation(), e.Key(), e.Revision(), r.revision)
	case expiry && (!live || time.Since(written) < tailTTL):
		r.t.Errorf("%s has not expired: it was written at %v", e.Key(), written)
	case expiry:
		r.expiries++
	}
	r.revision, r.written[e.Key()] = e.Revision(), e.Created()
	if e.Operation() != jetstream.KeyValuePut {
		delete(r.written, e.Key())
	}
	return nil
}

func TestTailShowsEachExpiryOnce(t *testing.T) {
	for seed := range uint64(8) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) { tailExpiries(t, seed) })
		})
	}
}

func tailExpiries(t *testing.T, seed uint64) {
	random := rand.New(rand.NewPCG(seed, 0))
	cfg := jetstream.KeyValueConfig{TTL: tailTTL, History: uint8(1 + 2*(seed&1))}
	if seed&2 != 0 {
		cfg.Metadata = map[string]string{api.MetadataRetain: "1h"}
	}
	s := newSites(t, edgeConfig, cfg)
	s.put("before")
	r := &tailReader{t: t, written: map[string]time.Time{}}
	options := kvclient.WatchOptions{UpdatesOnly: seed&4 != 0}
	if options.UpdatesOnly {
		r.written["before"] = time.Now()
	}
	nc, js := s.connect(hubSite, func(o *nats.Options) error {
		o.AllowReconnect, o.MaxReconnect, o.ReconnectWait = true, -1, 3*time.Second
		return nil
	})
	ctx, cancel := context.WithCancel(t.Context())
	var tailing sync.WaitGroup
	defer tailing.Wait()
	defer cancel()
	b := s.bucket(js, "B")
	tailing.Go(func() {
		_ = kvclient.Client{Session: sessionOf(js)}.Tail(ctx, b, ">", options, func(string) {}, r.take) // It ends with ctx.
	})
	time.Sleep(time.Second)
	if seed >= 6 {
		s.restartHub(func() { time.Sleep(tailTTL) })
	}
	for step := range 60 {
		switch key, n := fmt.Sprint("k", random.IntN(6)), random.IntN(20); {
		case n < 12:
			s.put(key)
		case n < 15:
			_, err := s.hub.PublishMsg(ctx, &nats.Msg{Subject: "$KV.B." + key, Header: nats.Header{"KV-Operation": {"DEL"}}})
			s.check(err)
		case n < 18:
			s.check(nc.ForceReconnect())
		default:
			s.restartHub(func() { time.Sleep(time.Duration(random.IntN(12)) * time.Second) })
		}
		time.Sleep(time.Duration(random.IntN(4)) * time.Second)
		if step%10 == 9 {
			time.Sleep(7500 * time.Millisecond)
			r.Lock()
			got := slices.Sorted(maps.Keys(r.written))
			r.Unlock()
			if want := slices.Sorted(slices.Values(s.keys(s.hub, "B"))); !slices.Equal(got, want) {
				t.Fatalf("step %d: the watch shows %v, want %v", step, got, want)
			}
		}
	}
	cancel()
	tailing.Wait()
	if r.expiries == 0 {
		t.Error("no key has expired")
	}
}
