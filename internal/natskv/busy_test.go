package natskv_test

import (
	"context"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/natskv"
)

func TestGetIsRepeatedWhileTheServerIsBusy(t *testing.T) {
	r := newCounterRig(t, "request")
	r.bucket.Info.Config.Name, r.bucket.Info.Config.AllowDirect = "KV_MOCK", true
	var refusals atomic.Int32
	_, err := r.bucket.Conn().Subscribe("$JS.API.DIRECT.GET.KV_MOCK.>", func(m *nats.Msg) {
		status := "404"
		if refusals.Add(-1) >= 0 {
			status = "429"
		}
		m.RespondMsg(&nats.Msg{Header: nats.Header{"Status": {status}}})
	})
	r.must(err)
	refusals.Store(2)
	if e, err := r.bucket.Last(r.ctx, "k"); err != nil || e.Exists() {
		t.Errorf("after two refusals: %+v, %v", e, err)
	}
	refusals.Store(1 << 30)
	ctx, cancel := context.WithTimeout(r.ctx, 300*time.Millisecond)
	defer cancel()
	if _, err := r.bucket.Last(ctx, "k"); !natskv.Temporary(err) {
		t.Errorf("while the server stays busy: %v", err)
	}
}
