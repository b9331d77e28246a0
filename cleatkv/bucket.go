// Package cleatkv adds locks, elections, leases, transactions, counters, live views and sorted ranges to nats.go. It uses
// the application's connection, and leaves gets, puts and the administration of buckets to nats.go.
//
//	nc, err := nats.Connect(urls, cleatkv.Failover())
//	js, err := jetstream.New(nc)
//	b, err := cleatkv.Open(ctx, js, "jobs")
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
// Any number of buckets, locks and views can share a connection. The package replaces no handlers, and forces a reconnect
// only with [SwitchServers]. Domains, API prefixes and timeouts are those of the [jetstream.JetStream]. All types but
// [Tx] are safe for concurrent use.
//
// The guarantees are those of a cleat server. On nats-server, reads can be stale, a view can show a part of a
// transaction, and leases and the past are unsupported.
package cleatkv

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/natskv/dial"
)

// Failover is a connection option that notices a hung server within three seconds, which a lock with the default TTL
// survives, and never stops reconnecting. By default, nats.go needs six minutes to notice, and gives up after about
// two. Later options override its settings.
//
// A server is not taken for hung while a large message is in transit, and a silent address delays a reconnect by only a
// fraction of a second. Both need Failover's dialer, which wraps one that an earlier option has set, and may call it
// concurrently. A later [nats.SetCustomDialer] gives up both. A later [nats.ConnectHandler] postpones them until [Open].
// With [nats.CustomReconnectDelay], the servers are tried one at a time once all of them have failed.
func Failover() nats.Option {
	return func(o *nats.Options) error {
		o.PingInterval, o.MaxPingsOut = time.Second, 2
		o.AllowReconnect, o.MaxReconnect, o.ReconnectWait = true, -1, time.Second/2
		o.IgnoreAuthErrorAbort = true // A server may refuse a valid login for a while, as during a password change.
		// A write to a hung server blocks once the socket's buffer is full, and blocks the pings with it.
		o.FlusherTimeout, o.ReconnectOnFlusherError = 5*time.Second, true
		dial.Prepare(o)
		return nil
	}
}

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
