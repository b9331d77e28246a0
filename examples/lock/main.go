// Command lock ships an order under a lock. Its writes are fenced: they commit only while it holds the lock.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/cleatkv/cleat/cleatkv"
)

func ship(ctx context.Context, b *cleatkv.Bucket, order string) (revision uint64, err error) {
	lock, err := b.Lock(ctx, "lock."+order)
	if err != nil {
		return 0, err
	}
	defer func() { _ = lock.Unlock() }() // A failed release continues in the background.
	return b.Commit(lock.Context(), func(tx *cleatkv.Tx) error {
		tx.Put("status."+order, []byte("shipped"))
		_, err := tx.Add("shipments", 1)
		return err
	}, lock.Fence())
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	defer client.Close()
	b := must(client.Open(ctx, "orders"))
	fmt.Println("shipped at revision", must(ship(ctx, b, "42")))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
