package natskv_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

func TestTouchIsTheSameEverywhere(t *testing.T) {
	for _, way := range []string{"request", "fallback", "nats-server"} {
		t.Run(way, func(t *testing.T) {
			r := newCounterRig(t, way)
			touch := func(key string, ttl time.Duration) (natskv.Touched, error) {
				return r.touches.Touch(r.ctx, key, api.TouchRequest{TTL: ttl})
			}
			r.put("k", "v", nats.Header{"Content-Type": {"text/plain"}})
			if got, err := touch("k", 0); err != nil || !got.NoTTL || string(got.Value) != "v" || r.last("k").Revision != 1 {
				t.Errorf("without a TTL: %+v, %v", got, err)
			}
			got, err := touch("k", time.Hour)
			e := r.last("k")
			if err != nil || got.NoTTL || got.Revision != 2 || e.Header.Get(header.TTL) != "1h0m0s" || e.Header.Get("Content-Type") == "" {
				t.Errorf("with a TTL: %+v, %v; stored %+v", got, err, e)
			}
			var touching sync.WaitGroup
			for range 10 {
				touching.Go(func() {
					if got, err := touch("k", 0); err != nil || got.NoTTL || string(got.Value) != "v" {
						t.Errorf("in parallel: %+v, %v", got, err)
					}
				})
			}
			touching.Wait()
			r.put("forever", "v", nats.Header{header.TTL: {"never"}})
			if got, err := touch("forever", 0); err != nil || got.NoTTL {
				t.Errorf("with the TTL never: %+v, %v", got, err)
			}
			r.put("claimed", "holder", nats.Header{"Cleat-Lock": {"id 10s"}})
			if _, err := touch("claimed", time.Hour); !natskv.HasCode(err, api.ErrIncrementOfLock.ErrCode) {
				t.Errorf("a lock: %v", err)
			}
			r.put("k", "", nats.Header{header.Operation: {"DEL"}})
			if _, err := touch("k", time.Hour); !errors.Is(err, jetstream.ErrKeyNotFound) || r.last("k").Exists() {
				t.Errorf("a deleted key: %v", err)
			}
		})
	}
}

func TestTouchFallsBackInABucketWithATransform(t *testing.T) {
	r := newCounterRig(t, "request")
	cfg := r.bucket.Info.Config
	cfg.SubjectTransform = &jetstream.SubjectTransformConfig{Source: "$KV.B.old.>", Destination: "$KV.B.new.>"}
	_, err := r.admin.UpdateStream(r.ctx, cfg)
	r.must(err)
	r.put("k", "v", nil)
	if got, err := r.touches.Touch(r.ctx, "k", api.TouchRequest{TTL: time.Hour}); err != nil || got.Revision != 2 {
		t.Errorf("got %+v, %v", got, err)
	}
}
