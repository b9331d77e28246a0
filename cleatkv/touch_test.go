package cleatkv_test

import (
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

func TestTouchTakesOneRequest(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{LimitMarkerTTL: time.Second})
	_, err := r.b.Touch(r.ctx, "session")
	r.is(err, cleatkv.ErrNotFound)
	must(r.kv.PutString(r.ctx, "session", "ada"))
	first := must(r.b.Touch(r.ctx, "session", cleatkv.TTL(30*time.Minute)))
	const calls = 50
	sent, began := r.nc.Stats().OutMsgs, time.Now()
	var touching sync.WaitGroup
	for range calls {
		touching.Go(func() {
			e, err := r.b.Touch(r.ctx, "session")
			if err != nil || string(e.Value) != "ada" || e.Revision > first.Revision+1+uint64(time.Since(began)/time.Second) {
				t.Errorf("got %+v, %v after revision %d", e, err, first.Revision)
			}
		})
	}
	touching.Wait()
	if n := r.nc.Stats().OutMsgs - sent; n != calls {
		t.Errorf("%d touches took %d requests", calls, n)
	}
}
