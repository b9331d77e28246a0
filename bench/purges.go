//go:build linux

package main

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

const (
	purgedBuckets = 100
	purgeEvery    = 100 * time.Millisecond

	// purgingLength covers a server's first sweep. Later ones are minutes apart, so their share of a longer run is smaller.
	purgingLength = 45 * time.Second
)

// besidePurges runs a step while another client stores and purges keys in many other buckets.
func besidePurges(s step) step {
	return step{s.name, func(t *trial) (metrics, error) {
		d := t.driver.(*natsDriver)
		if err := d.addBuckets(purgedBuckets); err != nil {
			return nil, err
		}
		ctx, cancel := context.WithCancel(context.Background())
		ended := make(chan error, 1)
		go func() { ended <- d.keepPurging(ctx) }()
		long := *t
		long.length = max(t.length, purgingLength)
		m, err := s.measure(&long)
		cancel()
		return m, errors.Join(err, <-ended)
	}}
}

func (d *natsDriver) keepPurging(ctx context.Context) (err error) {
	var buckets [purgedBuckets]jetstream.KeyValue
	ticker := time.NewTicker(purgeEvery)
	defer ticker.Stop()
	for n := 0; err == nil; n++ {
		i := n % purgedBuckets
		if buckets[i] == nil {
			buckets[i], err = d.js.KeyValue(ctx, fmt.Sprint(bucket, i))
		}
		if err == nil {
			_, err = buckets[i].Put(ctx, key(n), make([]byte, valueBytes))
		}
		if err == nil {
			err = buckets[i].Purge(ctx, key(n))
		}
		<-ticker.C
	}
	if ctx.Err() != nil {
		return nil
	}
	return fmt.Errorf("purge: %w", err)
}
