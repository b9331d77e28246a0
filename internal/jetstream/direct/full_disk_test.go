package direct

import (
	"fmt"
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/jetstream/opstats"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/tenant"
	"github.com/cleatkv/cleat/sim/simfs"
)

// While an expiry waits for disk space, a get hides the expired key but leaves its value to that expiry.
func TestGetOnAFullDiskRemovesNoExpiredKey(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const keys, ttl = 16, time.Minute
		disk := simfs.New(1, simfs.Journal)
		c := cluster.New(cluster.Options{FS: disk, Dir: "data", Name: "S1", Hooks: noHooks{}, Logger: slog.New(slog.DiscardHandler)})
		must := func(err error) {
			t.Helper()
			if err != nil {
				t.Fatal(err)
			}
		}
		must(c.Start())
		defer func() {
			c.Stop()
			must(c.Close())
		}()
		cfg, _ := api.StreamConfig{Name: "KV_b", Subjects: []string{"$KV.b.>"}, MaxMsgsPerSubject: 1, AllowMsgTTL: true,
			Metadata: map[string]string{api.MetadataRetain: "24h"}}.Normalize(false)
		done := make(chan error, 1)
		c.CreateStream("$G", &cfg, meta.Limits{}, func(_ *cluster.Stream, _ bool, err error) { done <- err })
		must(<-done)
		cs, began := c.Stream("$G", "KV_b"), time.Now()
		for i := range keys {
			put := stream.AppendPublish(nil, fmt.Sprint("$KV.b.", i), header.Add(nil, header.TTL, ttl.String()), make([]byte, 256<<10))
			cs.Propose(put, cluster.WaiterFunc(func(_ any, err error) { done <- err }))
			must(<-done)
		}
		time.Sleep(ttl / 2)
		usage, err := disk.GetDiskUsage("")
		must(err)
		disk.SetCapacity(int64(usage.UsedBytes) + 2<<20)

		account, replies := broker.New().Account("$G"), make(chan string, 1)
		account.Subscribe("reply", "", func(m *broker.Msg) { replies <- string(m.Header) })
		tenants := tenant.NewRegistry(nil)
		defer tenants.Close()
		d := New(cs, Options{Account: account, Ops: new(opstats.Counter), Tenant: tenants.Get("$G")})
		found := func(i int) bool {
			g := newGet()
			g.d, g.reply, g.last, g.source = d, "reply", fmt.Sprint("$KV.b.", i), cs.Machine()
			g.finish(nil)
			return !strings.Contains(<-replies, statusNotFound)
		}
		if !found(0) {
			t.Error("a key is hidden before its TTL")
		}
		time.Sleep(time.Until(began.Add(ttl + time.Second)))
		for i := range keys {
			if found(i) {
				t.Errorf("key %d is read after its TTL", i)
			}
		}
		if m := cs.Machine(); m.State().Msgs != keys || !m.WindowInfo(cs.LogTime()).UndoLost.IsZero() {
			t.Errorf("%d keys are left, and the window is %+v", m.State().Msgs, m.WindowInfo(cs.LogTime()))
		}
	})
}
