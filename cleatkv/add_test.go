package cleatkv_test

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/wait"
)

func adding(keys ...string) func(*cleatkv.Tx) error {
	return func(tx *cleatkv.Tx) (err error) {
		for _, key := range keys {
			err = errors.Join(err, errorOf(tx.Add(key, 1)))
		}
		return err
	}
}

// ttl returns the TTL with which a key's value is stored.
func (r *rig) ttl(key string) string {
	return must(must(r.js.Stream(r.ctx, "KV_B")).GetLastMsgForSubject(r.ctx, "$KV.B."+key)).Header.Get(jetstream.MsgTTLHeader)
}

func TestAddKeepsTTLAndLease(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{LimitMarkerTTL: time.Second})
	lease, one, hour := must(r.b.Grant(r.ctx, time.Minute)), []byte("1"), cleatkv.TTL(time.Hour)
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		for _, key := range []string{"alone", "twice", "longer", "deleted", "overwritten"} {
			tx.Put(key, one, hour, lease.Attach())
		}
		return nil
	}))
	check(r.b.Update(r.ctx, adding("alone")))
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		tx.Put("new", one, hour, lease.Attach())
		tx.Delete("deleted")
		tx.Put("overwritten", one)
		must(tx.Add("longer", 1, 2*hour))
		return adding("new", "deleted", "overwritten", "twice", "twice")(tx)
	}))
	want := map[string]string{"alone": "1h0m0s", "twice": "1h0m0s", "new": "1h0m0s", "longer": "2h0m0s", "deleted": "", "overwritten": ""}
	for key, ttl := range want {
		if got := r.ttl(key); got != ttl {
			t.Errorf("%s has the TTL %q, want %q", key, got, ttl)
		}
	}
	check(lease.Revoke())
	for key, ttl := range want {
		if value := r.get(key); (value == "") != (ttl != "") {
			t.Errorf("after the end of the lease, %s is %q", key, value)
		}
	}
}

func TestAddWhenALeaseEndsBeforeTheCommit(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	ending, staying := must(r.b.Grant(r.ctx, time.Minute)), must(r.b.Grant(r.ctx, time.Minute))
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		tx.Put("a", []byte("5"), staying.Attach())
		tx.Put("b", []byte("5"), ending.Attach())
		return nil
	}))
	runs := 0
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		err := adding("a", "b")(tx)
		runs++
		if runs == 1 {
			check(ending.Revoke())
		}
		return err
	}))
	if runs != 2 || r.get("a") != "6" || r.get("b") != "1" {
		t.Errorf("after %d runs, a is %q and b is %q", runs, r.get("a"), r.get("b"))
	}
	// A lease that the caller names is never dropped.
	r.is(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error {
		must(tx.Add("b", 1, ending.Attach()))
		return adding("a", "b")(tx)
	}), cleatkv.ErrNotFound)
	check(staying.Revoke())
	if r.get("a") != "" || r.get("b") != "1" {
		t.Errorf("a is %q and b is %q", r.get("a"), r.get("b"))
	}
}

// The TTL and the lease of a copied value belong to its origin.
func TestAddToACopiedValue(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{Sources: []*jetstream.StreamSource{{Name: "ORIGIN"}}})
	must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "ORIGIN", LimitMarkerTTL: time.Second}))
	origin := must(cleatkv.Open(r.ctx, r.js, "ORIGIN"))
	foreign, own := must(origin.Grant(r.ctx, time.Minute)), must(r.b.Grant(r.ctx, time.Minute))
	defer foreign.Revoke()
	check(origin.Update(r.ctx, func(tx *cleatkv.Tx) error {
		return errorOf(tx.Add("copied", 1, cleatkv.TTL(time.Hour), foreign.Attach()))
	}))
	check(r.b.Update(r.ctx, func(tx *cleatkv.Tx) error { return errorOf(tx.Add("own", 1, own.Attach())) }))
	wait.True(r, "the value is copied", func() bool { return r.get("copied") == "1" })
	check(r.b.Update(r.ctx, adding("own", "copied")))
	check(own.Revoke())
	if r.get("copied") != "2" || r.get("own") != "" {
		t.Errorf("copied is %q and own is %q", r.get("copied"), r.get("own"))
	}
}

func TestAddRefusesALock(t *testing.T) {
	r := newRig(t, "", jetstream.KeyValueConfig{})
	lock := must(r.b.Campaign(r.ctx, "leader", "7", cleatkv.TTL(time.Minute)))
	for _, keys := range [][]string{{"leader"}, {"other", "leader"}} {
		if err := r.b.Update(r.ctx, adding(keys...)); err == nil || !strings.Contains(err.Error(), "the key belongs to a lock") {
			t.Errorf("adding to %q: %v", keys, err)
		}
	}
	check(lock.Unlock())
}
