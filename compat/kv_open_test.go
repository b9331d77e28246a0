package compat

import (
	"errors"
	"fmt"
	"testing"

	"github.com/nats-io/nats.go/jetstream"
)

// A bucket answers gets as soon as it can be opened, even before its creator has a reply.
func TestPromiseOpenedBucketAnswers(t *testing.T) {
	server := shared()
	ctx, creator, reader := testContext(t), jetStream(t, server), jetStream(t, server)
	for i := range 10 {
		bucket, created := fmt.Sprint(name(t), i), make(chan error, 1)
		go func() {
			_, err := creator.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: bucket})
			created <- err
		}()
		kv, err := reader.KeyValue(ctx, bucket)
		for errors.Is(err, jetstream.ErrBucketNotFound) { // ctx bounds the loop.
			kv, err = reader.KeyValue(ctx, bucket)
		}
		must(t, err)
		_, err = kv.Get(ctx, "k")
		wantErr(t, err, jetstream.ErrKeyNotFound)
		must(t, <-created)
		must(t, creator.DeleteKeyValue(ctx, bucket))
	}
}
