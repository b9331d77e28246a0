// Command discovery registers the address of a service for as long as it runs.
package main

import (
	"context"
	"log"
	"os"
	"os/signal"
	"syscall"

	"github.com/cleatkv/cleat/cleatkv"
)

func serve(ctx context.Context, b *cleatkv.Bucket) error {
	registration, err := b.Register(ctx, "members.api1", []byte("10.0.0.1:8080"))
	if err != nil {
		return err
	}
	log.Print("registered")
	<-ctx.Done()
	return registration.Close()
}

func main() {
	ctx, stop := signal.NotifyContext(context.Background(), os.Interrupt, syscall.SIGTERM)
	defer stop()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	err := serve(ctx, must(client.Open(ctx, "services")))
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
