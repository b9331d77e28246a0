package cleatkv_test

import (
	"bytes"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

// The write reaches the server, but its reply is lost with the connection.
func TestIncrementIsNeverRepeated(t *testing.T) {
	for name, c := range map[string]struct{ config, write string }{
		"request":  {"", `{"amount":1}`},
		"fallback": {`no_auth_user: a, authorization { users: [{user: a, permissions: {publish: {deny: "$JS.API.CLEAT.>"}}}] }`, "HPUB $KV.B.n"},
	} {
		t.Run(name, func(t *testing.T) {
			r := newRig(t, c.config, jetstream.KeyValueConfig{})
			r.nc.SetErrorHandler(func(*nats.Conn, *nats.Subscription, error) {})
			var writes atomic.Int64
			r.link.onWrite.Store(new(func(b []byte) bool {
				if bytes.Contains(b, []byte(c.write)) && writes.Add(1) == 1 {
					r.link.deaf.Lock()
				}
				return false
			}))
			js := must(jetstream.New(r.nc, jetstream.WithDefaultTimeout(2*time.Second)))
			_, _, err := must(cleatkv.Open(r.ctx, js, "B")).Increment(r.ctx, "n", 1)
			r.link.deaf.Unlock()
			r.is(err, cleatkv.ErrUnknownOutcome)
			if value, _, err := r.b.Increment(r.ctx, "n", 1); value != 2 || writes.Load() != 2 {
				t.Errorf("the next increment returned %d, %v, after %d writes", value, err, writes.Load())
			}
		})
	}
}

func TestIncrementWaitsOutAnOutage(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{Metadata: map[string]string{"cleat.retain": "1h"}})
	r.disconnect()
	_, _, err := r.b.Increment(r.briefly(), "n", 1)
	r.is(err, cleatkv.ErrUnavailable)
	r.link.down.Store(false)
	// As for a transaction, the first TTL enables per-key TTLs in a bucket with a retention window.
	if value, revision, err := r.b.Increment(r.ctx, "n", -5, cleatkv.TTL(time.Hour)); value != -5 || revision != 1 {
		t.Errorf("got %d at revision %d, %v", value, revision, err)
	}
	_, _, err = r.b.Increment(r.ctx, "n", 1, cleatkv.TTL(0))
	r.is(err, nil)
	check(r.js.DeleteKeyValue(r.ctx, "B"))
	_, _, err = r.b.Increment(r.ctx, "n", 1)
	r.is(err, cleatkv.ErrNotFound)
}

func TestCountKeepsAFixedWindow(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{LimitMarkerTTL: time.Second})
	_, err := r.b.Count(r.ctx, "n", -1, cleatkv.MustExist())
	r.is(err, cleatkv.ErrNotFound)
	before := time.Second + time.Millisecond
	for want := int64(1); ; want++ { // A client that keeps retrying gets a new window.
		c := must(r.b.Count(r.ctx, "n", 1, cleatkv.TTL(time.Second), cleatkv.KeepExpiry()))
		if c.Value == 1 && want > 1 {
			break
		}
		left, ok := c.Remaining()
		if c.Value != want || !ok || left >= before {
			t.Fatalf("increment %d returned %d, with %s left after %s", want, c.Value, left, before)
		}
		before = left
		time.Sleep(50 * time.Millisecond)
	}
	if left, ok := must(r.b.Count(r.ctx, "permanent", 1, cleatkv.KeepExpiry())).Remaining(); ok {
		t.Errorf("a key without a TTL has %s left", left)
	}
}
