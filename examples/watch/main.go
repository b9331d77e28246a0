// Command watch prints the keys below "web.", and then each change to them.
package main

import (
	"context"
	"fmt"
	"log"
	"os"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/nats-io/nats.go/jetstream"
)

func main() {
	ctx := context.Background()
	client, err := cleatkv.Connect(ctx, os.Getenv("NATS_URL"))
	if err != nil {
		log.Fatal(err)
	}
	kv, err := client.KeyValue(ctx, "fleet")
	if err != nil {
		log.Fatal(err)
	}
	watcher, err := kv.Watch(ctx, "web.>")
	if err != nil {
		log.Fatal(err)
	}
	for entry := range watcher.Updates() {
		switch {
		case entry == nil:
			fmt.Println("up to date") // The current values have all arrived.
		case entry.Operation() == jetstream.KeyValuePut:
			fmt.Printf("%s = %s\n", entry.Key(), entry.Value())
		default:
			fmt.Printf("%s was deleted\n", entry.Key())
		}
	}
}
