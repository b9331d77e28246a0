// Command ratelimit serves the requests of one client until it exceeds its limit.
package main

import (
	"context"
	"fmt"
	"log"
	"os"
	"time"

	"github.com/cleatkv/cleat/cleatkv"
)

const requestsPerMinute = 3

// count records a request. A client's first request starts a window of a minute, which later ones do not extend.
func count(ctx context.Context, b *cleatkv.Bucket, address string) (cleatkv.Counter, error) {
	return b.Count(ctx, cleatkv.Key(address), 1, cleatkv.TTL(time.Minute), cleatkv.KeepExpiry())
}

func main() {
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	client := must(cleatkv.Connect(ctx, os.Getenv("NATS_URL")))
	defer client.Close()
	b := must(client.Open(ctx, "limits"))
	for {
		requests := must(count(ctx, b, "2001:db8::1")).Value
		if requests > requestsPerMinute {
			fmt.Println("refused request", requests)
			return
		}
		fmt.Println("served request", requests)
	}
}

func must[T any](v T, err error) T {
	if err != nil {
		log.Fatal(err)
	}
	return v
}
