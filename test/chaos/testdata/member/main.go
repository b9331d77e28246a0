// Command member is a member for the service discovery suite: it registers once and stays connected.
//
//	member URLS NAME
package main

import (
	"context"
	"log"
	"os"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
)

func main() {
	urls, name := os.Args[1], os.Args[2]
	nc, err := nats.Connect(urls, nats.Name(name))
	if err != nil {
		log.Fatal(err)
	}
	js, err := jetstream.New(nc)
	if err != nil {
		log.Fatal(err)
	}
	kv, err := js.KeyValue(context.Background(), "services")
	if err != nil {
		log.Fatal(err)
	}
	if _, err := kv.PutString(context.Background(), "members."+name, "up"); err != nil {
		log.Fatal(err)
	}
	select {}
}
