// Command transaction creates a bucket, and changes three of its keys atomically.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/nats-io/nats.go/jetstream"
)

func closeDay(ctx context.Context, b *cleatkv.Bucket) error {
	return b.Update(ctx, func(tx *cleatkv.Tx) error {
		visits, err := tx.Add("visits", 1)
		tx.Put("yesterday", fmt.Append(nil, visits))
		tx.Put("visits", []byte("0"))
		tx.Put("banner", []byte("sale"), cleatkv.TTL(time.Hour))
		return err // After an error, nothing is written.
	})
}

func main() {
	ctx := context.Background()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	kv := must(client.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "site", LimitMarkerTTL: time.Second}))
	err := closeDay(ctx, must(client.Open(ctx, "site")))
	if err != nil {
		log.Fatal(err)
	}
	fmt.Printf("yesterday: %s\n", must(kv.Get(ctx, "yesterday")).Value())
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
