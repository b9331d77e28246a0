//go:build linux

package chaos

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"path/filepath"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// TestBackupDrill kills every server and several followers, and checks the restores against the client's own clock.
func TestBackupDrill(t *testing.T) {
	effort.Long(t)
	const interval = 2 * time.Second
	d := newBackupDrill(t)
	f := d.followCluster(nil, "--interval", interval.String(), "--full-interval=15s")
	d.flaky.Store(true)
	for _, s := range f.servers {
		time.Sleep(interval)
		f.first()
		f.first, f.second = f.second, f.follow()
		d.awaitCheckpoint()
		s.Kill()
		time.Sleep(2 * interval)
		d.ok(s.Start())
		d.awaitCheckpoint()
	}
	d.flaky.Store(false)
	d.hang.Store(true)
	time.Sleep(interval)
	d.awaitCheckpoint()
	time.Sleep(2 * interval)
	disaster := time.Now()
	f.destroy()
	ledger := f.stopLoad()
	if last := d.restoreMoments(ledger); last < len(ledger) {
		lost := disaster.Sub(ledger[last])
		t.Logf("restored %d of %d revisions; lost the last %v", last, len(ledger), lost)
		if lost > interval {
			t.Errorf("lost more than %v", interval)
		}
	}
}

// The log shows the time and the peak memory of each command.
func TestBackupMillionKeys(t *testing.T) {
	effort.Long(t)
	const keys = 1_000_000
	d := &backupDrill{T: t, home: t.TempDir()}
	js, at := d.connect(process.New(t, ""))
	kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})
	d.ok(err)
	value, random := make([]byte, 100), rand.NewChaCha8([32]byte{})
	for i := range keys {
		_, _ = random.Read(value) // It never fails.
		if i%2000 == 1999 {
			_, err = kv.Put(t.Context(), fmt.Sprint("key.", i), value)
		} else {
			err = js.Conn().Publish(fmt.Sprint("$KV.B.key.", i), value)
		}
		d.ok(err)
	}
	restore := func(dir, name string) {
		d.run("restore", dir, at, "--bucket=B", "--as", name)
		s, err := js.Stream(t.Context(), "KV_"+name)
		d.ok(err)
		if s.CachedInfo().State.Msgs != keys {
			t.Errorf("restored %d keys", s.CachedInfo().State.Msgs)
		}
		d.ok(js.DeleteKeyValue(t.Context(), name))
	}
	dir := t.TempDir()
	d.run("create", dir, at)
	restore(dir, "full")

	cluster, clusterAt := d.connect(process.NewCluster(t, 3, "")...)
	d.run("restore", dir, clusterAt, "--replicas=3")
	s, err := cluster.Stream(t.Context(), "KV_B")
	d.ok(err)
	if s.CachedInfo().State.Msgs != keys {
		t.Errorf("restored %d keys with three replicas", s.CachedInfo().State.Msgs)
	}

	dir = t.TempDir()
	follower := d.command("create", dir, at, "--follow", "--interval=1s")
	kill := d.start(follower, "follower")
	d.until("wait for an increment", func() error {
		_, err := kv.Put(t.Context(), "key.0", value)
		d.ok(err)
		if found, _ := filepath.Glob(dir + "/*/manifest-00000003"); found == nil {
			return errors.New("none")
		}
		return nil
	})
	_, peak := process.RSS(follower.Process.Pid)
	t.Logf("follower: %d MiB", peak>>20)
	kill()
	restore(dir, "incremental")
}
