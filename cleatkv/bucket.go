// Package cleatkv adds locks, elections, leases, transactions, counters, live views and sorted ranges to nats.go. It leaves
// gets, puts and the administration of buckets to nats.go, whose methods a [Client] has too.
//
//	client, err := cleatkv.Connect(ctx, urls)
//	b, err := client.Open(ctx, "jobs")
//	lock, err := b.Lock(ctx, "report")
//	defer lock.Unlock()
//	work(lock.Context())
//	err = b.Update(ctx, func(tx *cleatkv.Tx) error { ... }, lock.Fence())
//
// # Contexts
//
// A call retries through an outage until its context ends, so give it a deadline to bound the wait. The context applies
// only to the call: a [Lock], [Lease], [Registration] or [View] lasts until it is released. The methods that release
// them take no context, so that they work during a shutdown, and return after the JetStream timeout (5 s by default).
// A release that has not succeeded by then continues in the background, until the TTL has passed.
//
// # The connection
//
// Any number of buckets, locks and views can share a connection. All types but [Tx] are safe for concurrent use.
//
// To use the application's own connection, make it with [Failover], and call [Open]. The package then replaces no handlers,
// and forces a reconnect only with [SwitchServers]. Domains, API prefixes and timeouts are those of the
// [jetstream.JetStream].
//
// The guarantees are those of a cleat server. On nats-server, reads can be stale, a view can show a part of a
// transaction, and leases and the past are unsupported.
package cleatkv

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/dial"
)

// Bucket is an open bucket. It holds no resources, and needs no closing.
type Bucket struct {
	core     *natskv.Bucket
	api      natskv.API
	counters *natskv.Counters
	touches  *natskv.Touches

	singleGets *atomic.Bool // the user was denied a read of several keys, and each denial is logged
}

// Open looks up an existing bucket.
func Open(ctx context.Context, js jetstream.JetStream, bucket string, options ...OpenOption) (*Bucket, error) {
	b := &Bucket{api: natskv.NewAPI(js, &natskv.Conn{Conn: js.Conn(), Movable: settingsOf(options).movable}),
		singleGets: new(atomic.Bool)}
	err := b.api.Persist(ctx, time.Time{}, nil, func() (err error) {
		b.core, err = natskv.Open(ctx, b.api, bucket)
		return err
	})
	if err != nil {
		return nil, failed("open bucket "+bucket, err)
	}
	dial.Attach(js.Conn())
	b.counters, b.touches = natskv.NewCounters(b.core), natskv.NewTouches(b.core)
	return b, nil
}

// persist retries a request through an outage. It must be safe to repeat.
func (b *Bucket) persist(ctx context.Context, request func() error) error {
	return b.api.Persist(ctx, time.Time{}, nil, func() error { return b.core.Resolve(ctx, request()) })
}

// background runs fn on a goroutine that outlives ctx. The returned function cancels it and waits for it.
func background(ctx context.Context, fn func(context.Context)) (stop func()) {
	ctx, cancel := context.WithCancel(context.WithoutCancel(ctx))
	var running sync.WaitGroup
	running.Go(func() { fn(ctx) })
	return func() { cancel(); running.Wait() }
}
