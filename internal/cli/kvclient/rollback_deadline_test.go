package kvclient

import (
	"context"
	"net"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

const requestDelay = 100 * time.Millisecond

// delayedConn delays every request. It is also its own dialer.
type delayedConn struct{ net.Conn }

func (delayedConn) Dial(network, address string) (net.Conn, error) {
	conn, err := net.Dial(network, address)
	return delayedConn{conn}, err
}

func (c delayedConn) Write(p []byte) (int, error) {
	time.Sleep(requestDelay)
	return c.Conn.Write(p)
}

// The server's remaining time already excludes the time that the request took to reach it.
func TestSlowRequestsDoNotShortenARestoredTTL(t *testing.T) {
	t.Parallel()
	b := connectEmbedded(t)
	var err error
	b.store, err = b.JS.CreateKeyValue(b.ctx, jetstream.KeyValueConfig{Bucket: "B", LimitMarkerTTL: time.Hour,
		Metadata: map[string]string{api.MetadataRetain: "1h"}})
	b.check(err)
	revision, err := b.store.Create(b.ctx, "k", []byte("old"), jetstream.KeyTTL(time.Hour))
	b.check(err)
	old, err := b.store.Get(b.ctx, "k")
	b.check(err)
	b.put("k", "new")

	nc, err := nats.Connect(b.server.URL(), nats.SetCustomDialer(delayedConn{}), nats.Timeout(time.Minute))
	b.check(err)
	t.Cleanup(nc.Close)
	js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
	b.check(err)
	b.Client = Client{Session: &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: time.Minute}}
	backup := func(context.Context, *natskv.Bucket, string) (*Saved, error) {
		return &Saved{Entries: []api.PastEntry{{Key: "k", Revision: revision, Created: old.Created(), Value: old.Value(), TTL: time.Hour}}}, nil
	}
	for name, saved := range map[string]SavedState{"window": nil, "backup": backup} {
		plan, err := b.at(revision).PlanRollbackFrom(b.ctx, "k", saved)
		b.check(err)
		if early := old.Created().Add(time.Hour).Sub(plan.made.Add(plan.ttls["k"])); early > requestDelay/2 {
			t.Errorf("from the %s, the key ends %s early", name, early)
		}
	}
}
