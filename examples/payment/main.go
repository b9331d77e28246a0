// Command payment pays the order in its argument exactly once, however often it is retried or started.
package main

import (
	"context"
	"errors"
	"log"
	"os"

	"github.com/cleatkv/cleat/cleatkv"
)

func pay(ctx context.Context, b *cleatkv.Bucket, id string) error {
	lock, err := b.Lock(ctx, "lock.payments")
	if err != nil {
		return err
	}
	defer func() { _ = lock.Unlock() }() // A failed release continues in the background.
	return b.Update(lock.Context(), func(tx *cleatkv.Tx) error {
		if _, err := tx.Get("payment." + id); !errors.Is(err, cleatkv.ErrNotFound) {
			return err // nil if an earlier attempt was stored
		}
		tx.Put("payment."+id, []byte("done"))
		_, err := tx.Add("paid", 30)
		return err
	}, lock.Fence())
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: payment ORDER")
	}
	ctx := context.Background()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	b := must(client.Open(ctx, "bank"))
	for {
		err := pay(ctx, b, os.Args[1])
		if err == nil {
			return
		}
		if !errors.Is(err, cleatkv.ErrUnknownOutcome) && !errors.Is(err, cleatkv.ErrLost) {
			log.Fatal(err)
		}
		log.Print("retrying: ", err)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
