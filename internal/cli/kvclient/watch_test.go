package kvclient

import (
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

func TestScanContinuesAfterAReconnect(t *testing.T) {
	b := startRetained(t, "memory")
	const keys = 200
	for i := range keys {
		_, err := b.store.Put(b.ctx, fmt.Sprint(i), nil)
		b.check(err)
	}
	next := 0
	b.check(b.ScanBucket(b.ctx, "B", ">", WatchOptions{}, func(e jetstream.KeyValueEntry) error {
		if e.Key() != fmt.Sprint(next) {
			t.Errorf("got key %s, want %d", e.Key(), next)
		}
		next++
		if next == 10 {
			return b.Conn.ForceReconnect()
		}
		return nil
	}))
	if next != keys {
		t.Errorf("the scan ended after %d keys", next)
	}
}
