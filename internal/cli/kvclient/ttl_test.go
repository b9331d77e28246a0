package kvclient_test

import (
	"bytes"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/test/wait"
)

// touchRig has the bucket B, and a client that runs `touch --ttl 10h` on a connection of its own. It may not send the
// request, so it falls back to compare-and-swap.
type touchRig struct {
	*testing.T
	js      jetstream.JetStream
	bucket  jetstream.KeyValue
	toucher kvclient.Client
	writes  atomic.Int32 // that the toucher has sent to the key k
}

func (r *touchRig) must(_ any, err error) {
	r.Helper()
	if err != nil {
		r.Fatal(err)
	}
}

// hookedDialer passes all that a client sends to a hook first.
type hookedDialer func([]byte)

func (d hookedDialer) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	if err != nil {
		return nil, err
	}
	return &hookedConn{conn, d}, nil
}

type hookedConn struct {
	net.Conn
	hook func([]byte)
}

func (c *hookedConn) Write(b []byte) (int, error) {
	c.hook(b)
	return c.Conn.Write(b)
}

// newTouchRig runs rival, unless it is nil, between the toucher's first read and its first write.
func newTouchRig(t *testing.T, rival func(*touchRig) error) *touchRig {
	r := &touchRig{T: t}
	server, err := embedded.Start(embedded.WithConfig(
		`no_auth_user: a, authorization { users: [{user: a, permissions: {publish: {deny: "$JS.API.CLEAT.TOUCH.>"}}}] }`))
	r.must(nil, err)
	t.Cleanup(func() { r.must(nil, server.Close()) })
	connect := func(options ...nats.Option) jetstream.JetStream {
		nc, err := nats.Connect(server.URL(), options...)
		r.must(nil, err)
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(wait.Timeout))
		r.must(nil, err)
		return js
	}
	r.js = connect()
	r.bucket, err = r.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", LimitMarkerTTL: time.Second})
	r.must(nil, err)
	js := connect(nats.SetCustomDialer(hookedDialer(func(sent []byte) {
		if !bytes.Contains(sent, []byte("PUB $KV.B.k ")) {
			return
		}
		if n := r.writes.Add(1); n == 1 && rival != nil {
			if err := rival(r); err != nil {
				t.Error(err)
			}
		}
	})))
	r.toucher = kvclient.Client{Session: &cli.Session{Conn: &cli.Conn{Conn: js.Conn()}, JS: js, Timeout: wait.Timeout}, TTL: 10 * time.Hour}
	return r
}

func TestTouchKeepsAConcurrentPut(t *testing.T) {
	ctx := t.Context()
	r := newTouchRig(t, func(r *touchRig) error {
		_, err := r.bucket.PutString(ctx, "k", "new")
		return err
	})
	r.must(r.bucket.Create(ctx, "k", []byte("old"), jetstream.KeyTTL(time.Hour)))
	revision, err := r.toucher.Touch(ctx, "B", "k")
	r.must(nil, err)
	stream, err := r.js.Stream(ctx, "KV_B")
	r.must(nil, err)
	m, err := stream.GetLastMsgForSubject(ctx, "$KV.B.k")
	r.must(nil, err)
	if ttl := m.Header.Get(jetstream.MsgTTLHeader); string(m.Data) != "new" || ttl != "10h0m0s" || m.Sequence != revision {
		t.Errorf("got %q with TTL %q at revision %d, want \"new\" with 10h at %d", m.Data, ttl, m.Sequence, revision)
	}
}

func TestTouchKeepsAConcurrentRemoval(t *testing.T) {
	ctx := t.Context()
	for name, rival := range map[string]func(*touchRig) error{
		"delete": func(r *touchRig) error { return r.bucket.Delete(ctx, "k") },
		"purge":  func(r *touchRig) error { return r.bucket.Purge(ctx, "k") },
	} {
		t.Run(name, func(t *testing.T) {
			r := newTouchRig(t, rival)
			r.must(r.bucket.Create(ctx, "k", []byte("old"), jetstream.KeyTTL(time.Hour)))
			if _, err := r.toucher.Touch(ctx, "B", "k"); !errors.Is(err, jetstream.ErrKeyNotFound) {
				t.Errorf("touch: got %v, want a missing key", err)
			}
			if _, err := r.bucket.Get(ctx, "k"); !errors.Is(err, jetstream.ErrKeyNotFound) {
				t.Errorf("get: got %v, want a missing key", err)
			}
		})
	}
}

func TestTouchGivesUpOnALock(t *testing.T) {
	ctx := t.Context()
	r := newTouchRig(t, nil)
	b, err := cleatkv.Open(ctx, r.js, "B")
	r.must(nil, err)
	lock, err := b.Lock(ctx, "k", cleatkv.TTL(time.Hour))
	r.must(nil, err)
	_, err = r.toucher.Touch(ctx, "B", "k")
	if refusal, ok := errors.AsType[*cli.Error](err); !ok || refusal.Code != cli.ExitGeneral || r.writes.Load() > 1 {
		t.Errorf("got %v after %d writes, want a refusal without a retry", err, r.writes.Load())
	}
	r.must(nil, lock.Unlock())
}

// On nats-server, a holder takes a lock with an ordinary write, which the server does not protect.
func TestTouchLeavesAClaimedLockAlone(t *testing.T) {
	ctx := t.Context()
	r := newTouchRig(t, nil)
	r.must(r.js.PublishMsg(ctx, &nats.Msg{Subject: "$KV.B.k", Data: []byte("holder"), Header: nats.Header{"Cleat-Lock": {"10s"}}}))
	if _, err := r.toucher.Touch(ctx, "B", "k"); err == nil || r.writes.Load() != 0 {
		t.Errorf("got %v after %d writes, want a refusal before any", err, r.writes.Load())
	}
}
