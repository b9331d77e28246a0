// Command election campaigns under the name in its argument, and counts once a second while it is the leader.
package main

import (
	"context"
	"log"
	"os"
	"time"

	"github.com/cleatkv/cleat/cleatkv"
)

func lead(ctx context.Context, b *cleatkv.Bucket, name string) error {
	count := func(tx *cleatkv.Tx) error { _, err := tx.Add("runs", 1); return err }
	for {
		lock, err := b.Campaign(ctx, "report", name)
		if err != nil {
			return err
		}
		log.Printf("leading with token %d", lock.Token())
		for ; lock.Context().Err() == nil; time.Sleep(time.Second) {
			err := b.Update(lock.Context(), count, lock.Fence())
			if err != nil {
				log.Print(err)
			}
		}
		log.Print(lock.Unlock())
	}
}

func main() {
	if len(os.Args) != 2 {
		log.Fatal("usage: election NAME")
	}
	ctx := context.Background()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	b := must(client.Open(ctx, "jobs"))
	log.Fatal(lead(ctx, b, os.Args[1]))
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
