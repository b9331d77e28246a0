//go:build linux

package chaos

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"maps"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

var lossStreams = []string{"KV_config", "KV_results", "OBJ_files", "ORDERS"}

// accountState is what the account held at one moment, by the client's own record.
type accountState struct {
	at     time.Time
	config map[string]string
	object string
	orders uint64 // each has a result
}

// runAccount changes every stream of the account and returns its state after each round.
func (d *backupDrill) runAccount(js jetstream.JetStream, rounds int, random *rand.Rand) (ledger []accountState) {
	ctx := d.Context()
	config, err1 := js.KeyValue(ctx, "config")
	results, err2 := js.KeyValue(ctx, "results")
	files, err3 := js.ObjectStore(ctx, "files")
	keys, err4 := js.Stream(ctx, "KV_config")
	worker, err5 := js.Consumer(ctx, "ORDERS", "worker")
	d.ok(errors.Join(err1, err2, err3, err4, err5))
	state := accountState{config: map[string]string{}}
	for round := range rounds {
		key, victim, value := fmt.Sprint("k", round%8), fmt.Sprint("k", (round+1+random.IntN(6))%8), fmt.Sprint(round)
		revision, err := config.PutString(ctx, key, value)
		d.ok(err)
		_, err = files.PutString(ctx, "doc", value)
		d.ok(err)
		state.config[key], state.object = value, value
		switch delete(state.config, victim); random.IntN(3) {
		case 0:
			d.ok(config.Delete(ctx, victim))
		case 1:
			d.ok(config.Purge(ctx, victim))
		default:
			d.ok(keys.Purge(ctx, jetstream.WithPurgeSubject("$KV.config."+victim), jetstream.WithPurgeSequence(revision)))
		}
		order, err := js.Publish(ctx, "ORDERS", nil)
		d.ok(err)
		m, err := worker.Next()
		d.ok(err)
		_, err = results.PutString(ctx, fmt.Sprint(order.Sequence), "done")
		d.ok(errors.Join(err, m.DoubleAck(ctx)))
		info, err := keys.Info(ctx)
		d.ok(err)
		ledger = append(ledger, accountState{info.TimeStamp, maps.Clone(state.config), state.object, order.Sequence})
		if round%10 == 9 {
			d.awaitCheckpoint()
		}
	}
	return ledger
}

// checkAccount compares a restored account with the ledger. warned says that the restore reported erased values.
func (d *backupDrill) checkAccount(js jetstream.JetStream, want accountState, warned bool) {
	d.Helper()
	ctx := d.Context()
	config, err1 := js.KeyValue(ctx, "config")
	results, err2 := js.Stream(ctx, "KV_results")
	files, err3 := js.ObjectStore(ctx, "files")
	worker, err4 := js.Consumer(ctx, "ORDERS", "worker")
	d.ok(errors.Join(err1, err2, err3, err4))
	for i := range 8 {
		key, got := fmt.Sprint("k", i), ""
		if e, err := config.Get(ctx, key); !errors.Is(err, jetstream.ErrKeyNotFound) {
			d.ok(err)
			got = string(e.Value())
		}
		if got != want.config[key] && (got != "" || !warned) {
			d.Errorf("at %v: %s is %q, want %q", want.at, key, got, want.config[key])
		}
	}
	if got, err := files.GetString(ctx, "doc"); got != want.object && (err == nil || !warned) {
		d.Errorf("at %v: the object is %q (%v), want %q", want.at, got, err, want.object)
	}
	c := worker.CachedInfo()
	if stored := results.CachedInfo().State.Msgs; stored != want.orders || c.AckFloor.Stream > stored || c.AckFloor.Stream+c.NumPending != want.orders {
		d.Errorf("at %v: of %d orders, %d have a result, %d are acknowledged and %d pending", want.at, want.orders, stored, c.AckFloor.Stream, c.NumPending)
	}
}

// TestBackupTotalLoss follows the runbook in docs/backup.md while the follower keeps running.
func TestBackupTotalLoss(t *testing.T) {
	t.Parallel()
	d, servers, random := newBackupDrill(t), process.NewCluster(t, 3, ""), rand.New(rand.NewPCG(1, 2))
	js, at := d.connect(servers...)
	d.until("create the streams", func() error {
		_, err1 := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "config", Replicas: 3})
		_, err2 := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "results", Replicas: 3})
		_, err3 := js.CreateObjectStore(t.Context(), jetstream.ObjectStoreConfig{Bucket: "files", Replicas: 3})
		_, err4 := js.CreateStream(t.Context(), jetstream.StreamConfig{Name: "ORDERS", Replicas: 3})
		_, err5 := js.CreateConsumer(t.Context(), "ORDERS", jetstream.ConsumerConfig{Durable: "worker", AckWait: time.Hour})
		return errors.Join(err1, err2, err3, err4, err5)
	})
	// The follower waits out the timeout of a request that it has sent to a server that is then killed.
	d.start(d.command("create", drillTarget, at, "--follow", "--interval=400ms", "--timeout=15s"), "follower")
	d.awaitCheckpoint()
	ledger := d.runAccount(js, 30, random)
	lost := d.list()[0].Cluster

	for _, s := range servers {
		s.Kill()
		d.ok(os.RemoveAll(filepath.Join(s.Dir, "data")))
	}
	for _, s := range servers {
		d.ok(s.Launch())
	}
	d.until("wait for the new cluster", func() error {
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err := js.AccountInfo(ctx)
		return err
	})
	// The most urgent bucket comes first, and the follower backs it up.
	d.until("restore one bucket", func() error {
		return d.command("restore", drillTarget, at, "--from", lost, "--bucket=config", "--skip-existing").Run()
	})
	d.until("wait for a backup of the new cluster", func() error {
		if !slices.ContainsFunc(d.list(), func(b drillBackup) bool { return b.Cluster != lost && b.Status == "complete" }) {
			return errors.New("none")
		}
		return nil
	})
	if out, err := d.command("restore", drillTarget, at, "--skip-existing").CombinedOutput(); err == nil || !bytes.Contains(out, []byte("--from '"+lost)) {
		t.Errorf("a restore without --from: %v\n%s", err, out)
	}
	d.run("prune", drillTarget, "--keep=0s")
	d.run("restore", drillTarget, at, "--from", lost, "--skip-existing")
	d.checkAccount(js, ledger[len(ledger)-1], false)

	js, at = d.connect(process.New(t, ""))
	for _, i := range random.Perm(len(ledger))[:effort.Pick(4, 10)] {
		out, err := d.command("restore", drillTarget, at, "--from", lost, "--replicas=1", "--to-time", ledger[i].at.Format(time.RFC3339Nano)).CombinedOutput()
		if err != nil {
			t.Fatalf("moment %d: %v\n%s", i, err, out)
		}
		d.checkAccount(js, ledger[i], bytes.Contains(out, []byte("erased")))
		for _, name := range lossStreams {
			d.ok(js.DeleteStream(t.Context(), name))
		}
	}
}
