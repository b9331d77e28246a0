// Package purges is a workload that makes real servers sweep.
package purges

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/residue"
	"github.com/cleatkv/cleat/test/wait"
)

// Load stores and purges a secret again and again, in a bucket of each engine on disk, so that the servers sweep.
type Load struct {
	t       testing.TB
	js      jetstream.JetStream
	secret  string
	buckets []jetstream.KeyValue
	stop    func()
}

// Start creates the buckets, and purges until Verify or the end of the test.
func Start(t testing.TB, js jetstream.JetStream, replicas int) *Load {
	t.Helper()
	l := &Load{t: t, js: js, secret: rand.Text()}
	for _, engine := range []string{"file", "rocksdb"} {
		wait.For(t, "a bucket for purges", func() error {
			kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{
				Bucket: "purged-" + engine, Replicas: replicas, Compression: engine == "file",
				Metadata: map[string]string{"cleat.storage": engine, "cleat.retain": "1h"},
			})
			if err == nil {
				_, err = kv.PutString(t.Context(), "kept", engine)
			}
			if err == nil {
				l.buckets = append(l.buckets, kv)
			}
			return err
		})
	}
	ctx, cancel := context.WithCancel(context.Background())
	var running sync.WaitGroup
	running.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			l.storeAndPurge(l.buckets[n%len(l.buckets)])
			time.Sleep(200 * time.Millisecond)
		}
	})
	l.stop = func() { cancel(); running.Wait() }
	t.Cleanup(l.stop)
	return l
}

// storeAndPurge ignores errors, because servers fail meanwhile. Verify purges what is left.
func (l *Load) storeAndPurge(kv jetstream.KeyValue) {
	ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
	defer cancel()
	_, _ = kv.PutString(ctx, "password", l.secret+l.secret)
	_ = kv.Purge(ctx, "password")
}

// Verify stops the load, and waits until no file of the servers has the secret. It demands the sweeps, which might
// wait for their budget. That starts none that a server has lost.
func (l *Load) Verify(servers ...*process.Server) {
	l.t.Helper()
	l.stop()
	wait.Within(l.t, 6*time.Minute, "the purged secret to leave the disks", func() error {
		for _, kv := range l.buckets {
			if _, err := kv.Get(l.t.Context(), "password"); !errors.Is(err, jetstream.ErrKeyNotFound) {
				return errors.Join(errors.New("the last purge has failed"), kv.Purge(l.t.Context(), "password"))
			}
			if _, err := kv.Get(l.t.Context(), "kept"); err != nil {
				return fmt.Errorf("the other key of %s: %w", kv.Bucket(), err)
			}
			demand := fmt.Sprintf("%s%sKV_%s.$KV.%[3]s.password", api.Prefix, api.SweepSubject, kv.Bucket())
			if _, err := l.js.Conn().Request(demand, []byte(`{"revision":1}`), 5*time.Second); err != nil {
				return fmt.Errorf("demand the sweep of %s: %w", kv.Bucket(), err)
			}
		}
		err := Swept(l.secret, servers...)
		if err != nil {
			time.Sleep(3 * time.Second) // A search reads all files.
		}
		return err
	})
}

// Swept returns an error if a file of the servers has the secret, even compressed.
func Swept(secret string, servers ...*process.Server) error {
	for _, s := range servers {
		found, err := residue.Find(vfs.Default, s.Data(), secret)
		if err != nil {
			return err
		}
		if found != nil {
			return fmt.Errorf("the secret is in %q", found)
		}
	}
	return nil
}
