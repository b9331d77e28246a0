package ledger

import (
	"context"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// Read returns the latest value of each key of a bucket.
func Read(ctx context.Context, bucket jetstream.KeyValue) (stored []Record, err error) {
	ctx, cancel := context.WithTimeout(ctx, 20*time.Second)
	defer cancel()
	watch, err := bucket.WatchAll(ctx)
	if err != nil {
		return nil, err
	}
	for e := range watch.Updates() {
		if e == nil {
			return stored, nil
		}
		stored = append(stored, Record{Revision: e.Revision(), Key: e.Key(), Value: string(e.Value())})
	}
	return nil, fmt.Errorf("the watch ended after %d keys", len(stored))
}
