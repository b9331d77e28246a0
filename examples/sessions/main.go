// Command sessions renews the login sessions in its arguments, and never brings back one that has ended.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/cleatkv/cleat/cleatkv"
)

func main() {
	ctx := context.Background()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	defer client.Close()
	b := must(client.Open(ctx, "sessions"))
	for _, id := range os.Args[1:] {
		session, err := b.Touch(ctx, id) // cleatkv.ErrNotFound if the session has ended
		fmt.Printf("Go: %s %q %v\n", id, session.Value, err)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
