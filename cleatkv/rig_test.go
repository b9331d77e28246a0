package cleatkv_test

import (
	"bytes"
	"context"
	"errors"
	"iter"
	"net"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/embedded"
)

// rig is a server with the bucket B. The package under test reaches it through a link, and nats.go directly.
type rig struct {
	*testing.T
	ctx  context.Context
	url  string
	js   jetstream.JetStream
	kv   jetstream.KeyValue
	b    *cleatkv.Bucket
	nc   *nats.Conn // of b
	link *link
}

func newRig(t *testing.T, config string, bucket jetstream.KeyValueConfig) *rig {
	t.Parallel()
	server := must(embedded.Start(embedded.WithConfig(config)))
	ctx, cancel := context.WithTimeout(t.Context(), 50*time.Second)
	t.Cleanup(func() { cancel(); check(server.Close()) })
	r := &rig{T: t, ctx: ctx, url: server.URL(), link: new(link)}
	r.js, bucket.Bucket = r.connect(), "B"
	r.kv = must(r.js.CreateKeyValue(ctx, bucket))
	js := r.connect(nats.SetCustomDialer(r.link), nats.MaxReconnects(-1), nats.ReconnectWait(10*time.Millisecond))
	r.b, r.nc = must(cleatkv.Open(ctx, js, "B")), js.Conn()
	return r
}

func (r *rig) connect(options ...nats.Option) jetstream.JetStream {
	nc := must(nats.Connect(r.url, append(options, nats.Timeout(20*time.Second))...))
	r.Cleanup(nc.Close)
	return must(jetstream.New(nc, jetstream.WithDefaultTimeout(20*time.Second)))
}

func (r *rig) put(key, value string) { must(r.kv.PutString(r.ctx, key, value)) }

// get returns "" for an absent key.
func (r *rig) get(key string) string {
	e, err := r.kv.Get(r.ctx, key)
	if errors.Is(err, jetstream.ErrKeyNotFound) {
		return ""
	}
	return string(must(e, err).Value())
}

func (r *rig) recreate() {
	check(r.js.DeleteKeyValue(r.ctx, "B"))
	r.kv = must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B"}))
}

func (r *rig) briefly() context.Context {
	ctx, cancel := context.WithTimeout(r.ctx, time.Second)
	r.Cleanup(cancel)
	return ctx
}

// is checks that err matches want and no other of the package's errors. With a nil want, it must match none.
func (r *rig) is(err, want error) {
	r.Helper()
	for _, known := range []error{cleatkv.ErrConflict, cleatkv.ErrNotFound, cleatkv.ErrDenied, cleatkv.ErrUnsupported,
		cleatkv.ErrUnavailable, cleatkv.ErrUnknownOutcome, cleatkv.ErrLost} {
		if err == nil || errors.Is(err, known) != (known == want) {
			r.Fatalf("got error %v, want %v; they differ in %q", err, want, known)
		}
	}
}

func (r *rig) disconnect() {
	r.link.down.Store(true)
	check(r.nc.ForceReconnect())
}

func putting(keys ...string) func(*cleatkv.Tx) error {
	return func(tx *cleatkv.Tx) error {
		for _, key := range keys {
			tx.Put(key, []byte("v"))
		}
		return nil
	}
}

func errorOf[T any](_ T, err error) error { return err }

func collect[T any](seq iter.Seq2[T, error]) (all []T, _ error) {
	for v, err := range seq {
		if err != nil {
			return all, err
		}
		all = append(all, v)
	}
	return all, nil
}

// link is a dialer with faults.
type link struct {
	down    atomic.Bool  // dialing fails
	sever   atomic.Bool  // the next write is lost, and ends the connection
	deaf    sync.RWMutex // while it is locked, nothing is received
	lag     atomic.Int64 // nanoseconds for which each write travels, without blocking the next
	onWrite atomic.Pointer[func([]byte) (lost bool)]
	delay   atomic.Int64 // nanoseconds before each write

	received atomic.Int64
	breakAt  atomic.Int64 // if not 0, the connection breaks when received reaches it, and dialing fails
}

func (l *link) Dial(network, address string) (net.Conn, error) {
	if l.down.Load() {
		return nil, net.ErrClosed
	}
	conn, err := net.Dial(network, address)
	return linkConn{conn, l}, err
}

type linkConn struct {
	net.Conn
	link *link
}

func (c linkConn) Read(b []byte) (int, error) {
	if at := c.link.breakAt.Load(); at > 0 && c.link.received.Load() >= at {
		c.link.breakAt.Store(0)
		c.link.down.Store(true)
		return 0, errors.Join(net.ErrClosed, c.Close())
	}
	n, err := c.Conn.Read(b)
	c.link.received.Add(int64(n))
	c.link.deaf.RLock()
	defer c.link.deaf.RUnlock()
	return n, err
}

func (c linkConn) Write(b []byte) (int, error) {
	time.Sleep(time.Duration(c.link.delay.Load()))
	if hook := c.link.onWrite.Load(); hook != nil && (*hook)(b) {
		return len(b), nil
	}
	if lag := time.Duration(c.link.lag.Load()); lag > 0 {
		late := bytes.Clone(b)
		time.AfterFunc(lag, func() { _, _ = c.Conn.Write(late) })
		return len(b), nil
	}
	if c.link.sever.Swap(false) {
		return len(b), c.Close()
	}
	return c.Conn.Write(b)
}
