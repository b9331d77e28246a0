// Command config keeps a local copy of the settings below "web.", and prints them after each change.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/cleatkv/cleat/cleatkv"
)

func follow(ctx context.Context, b *cleatkv.Bucket) error {
	view, err := b.View(ctx, "web.>")
	if err != nil {
		return err
	}
	defer view.Close()
	for config := range view.Updates(ctx) {
		for setting := range config.All() {
			fmt.Printf("%s = %s\n", setting.Key, setting.Value)
		}
	}
	return ctx.Err()
}

func main() {
	ctx := context.Background()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	err := follow(ctx, must(client.Open(ctx, "fleet")))
	if err != nil {
		log.Fatal(err)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
