package kvclient

import (
	"context"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
)

func TestTailNoticesABucketRecreatedWhileItResumes(t *testing.T) {
	b := startRetained(t, "file")
	b.put("old", "1")
	var keys []string
	recreated, nc := false, b.JS.Conn()
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute), jetstream.WithClientTrace(&jetstream.ClientTrace{
		RequestSent: func(subject string, _ []byte) {
			if recreated || len(keys) == 0 || !strings.Contains(subject, "CONSUMER.CREATE") {
				return
			}
			recreated = true
			b.check(b.JS.DeleteKeyValue(b.ctx, "B"))
			_, err := b.JS.CreateKeyValue(b.ctx, jetstream.KeyValueConfig{Bucket: "B"})
			b.check(err)
			b.put("first", "1")
			b.put("second", "2")
		},
	}))
	b.check(err)
	bucket, err := natskv.Open(b.ctx, js, "B")
	b.check(err)
	ctx, cancel := context.WithTimeout(b.ctx, time.Minute)
	defer cancel()
	err = b.Tail(ctx, bucket, ">", WatchOptions{}, func(string) {}, func(e jetstream.KeyValueEntry) error {
		switch keys = append(keys, e.Key()); e.Key() {
		case "old":
			return nc.ForceReconnect()
		case "second":
			return io.EOF
		}
		return nil
	})
	if want := []string{"old", "first", "second"}; !slices.Equal(keys, want) {
		t.Errorf("got %v, want %v: %v", keys, want, err)
	}
}
