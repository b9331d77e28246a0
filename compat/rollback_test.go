//go:build upgrade

package compat

import (
	"encoding/json"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/test/process"
)

// TestHeldUpgradeAndRollback upgrades a cluster with --hold-format, uses it, replaces a disk, and rolls all servers
// back by SIGKILL, so that the release has to replay what the new build logged. It then upgrades again and finalizes.
func TestHeldUpgradeAndRollback(t *testing.T) {
	held := append(strings.Fields(*upgradeTo), "--hold-format")
	servers := process.NewCluster(t, 3, `
		no_auth_user: app
		accounts { APP { jetstream: enabled, users: [{user: app, password: pw}] }, $SYS { users: [{user: sys, password: pw}] } }`)
	released := servers[0].Command
	w := &rollbackWork{t: t, servers: servers, kept: map[string]string{}, memory: startMemoryLoads(t, servers, 3)}
	w.round()
	format := formatOf(servers[0].Connect(t))
	roll := func(command []string) {
		for _, s := range servers {
			s.Kill()
			s.Command = command
			must(t, s.Start())
			w.settle()
			w.round()
		}
	}

	roll(held)
	w.expectFormat(format)
	servers[1].Kill()
	must(t, os.RemoveAll(filepath.Join(servers[1].Dir, "data")))
	must(t, servers[1].Start())
	w.settle()
	w.round()
	w.expectFormat(format)

	w.memory = append(w.memory, startMemoryLoads(t, servers, 2)...) // Two replicas have no quorum after the loss of a disk.
	roll(released)
	for _, s := range servers {
		if log := s.LogTail(100_000); strings.Contains(log, "unknown kind") || strings.Contains(log, "newer version") {
			t.Errorf("a server met something of the new format:\n%s", log)
		}
	}

	roll(held)
	_, err := servers[0].Connect(t, nats.UserInfo("sys", "pw")).Request("$JS.API.CLEAT.UPGRADE.FINALIZE", nil, 10*time.Second)
	must(t, err)
	w.expectFormat(meta.Format)
	w.round()

	// From now on a release of an older format refuses the directory, and leaves it intact.
	s := servers[2]
	eventually(t, "the directory is marked", func() bool {
		id, _ := os.ReadFile(filepath.Join(s.Dir, "data", "server.id"))
		return strings.Contains(string(id), fmt.Sprint("format ", meta.Format))
	})
	s.Kill()
	s.Command = released
	if err := s.Start(); (err == nil) != (format == meta.Format) {
		t.Errorf("the start of a release of format %d on a directory of format %d: %v", format, meta.Format, err)
	}
	s.Kill()
	s.Command = held
	must(t, s.Start())
	w.settle()
	w.expectFormat(meta.Format)
	w.round()
	t.Logf("%d rounds, %d values kept", w.rounds, len(w.kept))
}

// rollbackWork uses the features that have commands of their own, and remembers what must survive.
type rollbackWork struct {
	t       *testing.T
	servers []*process.Server
	kept    map[string]string
	memory  memoryLoads
	rounds  int
}

func (w *rollbackWork) expectFormat(want int) {
	w.t.Helper()
	for _, s := range w.servers {
		nc := s.Connect(w.t)
		eventually(w.t, fmt.Sprint("the format is ", want), func() bool { return formatOf(nc) == want })
	}
}

// formatOf returns the cluster's format, or 0 if the server does not report it.
func formatOf(nc *nats.Conn) int {
	var status api.UpgradeStatus
	if m, err := nc.Request("$JS.API.CLEAT.UPGRADE.STATUS", nil, 5*time.Second); err != nil || json.Unmarshal(m.Data, &status) != nil {
		return 0
	}
	return status.Format
}

// settle waits until every replica is current.
func (w *rollbackWork) settle() {
	w.memory.verify(w.t, w.servers)
	for round := range w.rounds {
		for _, name := range []string{"KV_FILE", "KV_ROCKS", "KV_MIRROR", "WORK"} {
			whole(w.t, w.servers, fmt.Sprint(name, round))
		}
	}
}

func (w *rollbackWork) round() {
	t, n := w.t, fmt.Sprint(w.rounds)
	js := jetStreamOf(t, w.servers[w.rounds%len(w.servers)])
	w.rounds++
	for key, value := range w.kept {
		bucket, key, _ := strings.Cut(key, "/")
		kv, err := js.KeyValue(testContext(t), bucket)
		must(t, err)
		e, err := kv.Get(testContext(t), key)
		must(t, err)
		if string(e.Value()) != value {
			t.Fatalf("%s > %s is %q, want %q", bucket, key, e.Value(), value)
		}
	}

	for _, config := range []jetstream.KeyValueConfig{
		{Bucket: "ROCKS" + n, Replicas: 3, Metadata: map[string]string{"cleat.storage": "rocksdb"}},
		{Bucket: "FILE" + n, Replicas: 3, LimitMarkerTTL: time.Second},
	} {
		kv, err := js.CreateKeyValue(testContext(t), config)
		must(t, err)
		watcher, err := kv.WatchAll(testContext(t))
		must(t, err)
		defer watcher.Stop()
		put(t, kv, w.kept, config.Bucket, "k")
		_, err = kv.Put(testContext(t), "gone", nil)
		must(t, err)
		must(t, kv.Purge(testContext(t), "gone"))
		must(t, kv.PurgeDeletes(testContext(t), jetstream.DeleteMarkersOlderThan(-1)))
	}
	file, err := js.KeyValue(testContext(t), "FILE"+n)
	must(t, err)
	_, err = file.Create(testContext(t), "lock", nil, jetstream.KeyTTL(time.Second))
	must(t, err)
	_, err = js.CreateKeyValue(testContext(t), jetstream.KeyValueConfig{Bucket: "MIRROR" + n, Replicas: 3, Mirror: &jetstream.StreamSource{Name: "FILE" + n}})
	must(t, err)

	work, err := js.CreateStream(testContext(t), jetstream.StreamConfig{Name: "WORK" + n, Subjects: []string{"work" + n}, Replicas: 3, Retention: jetstream.InterestPolicy})
	must(t, err)
	worker, err := work.CreateConsumer(testContext(t), jetstream.ConsumerConfig{Durable: "w", AckPolicy: jetstream.AckExplicitPolicy})
	must(t, err)
	for range 2 {
		_, err = js.Publish(testContext(t), "work"+n, nil)
		must(t, err)
	}
	job, err := worker.Next()
	must(t, err)
	must(t, job.DoubleAck(testContext(t)))
	must(t, work.Purge(testContext(t)))
	eventually(t, "the lock expires", func() bool {
		_, err := file.Get(testContext(t), "lock")
		return err != nil
	})
}
