package cluster

import (
	"errors"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestIntakeIsBoundedPerAccount(t *testing.T) {
	runInBubble(t, "two streams", func(t *testing.T) {
		const size = 100 << 10
		c := start(t, Options{FS: vfs.NewMem(), Name: "solo"})
		account, _ := c.accounts.acquire("$G")
		budget := &account.streams
		budget.Limit = 5*size + size/2
		create(t, c, bucket("a", 1, api.FileStorage))
		create(t, c, bucket("b", 1, api.FileStorage))
		for _, name := range []string{"KV_a", "KV_b"} {
			c.Stream("$G", name).shard.Call(func() { time.Sleep(time.Second) })
		}
		time.Sleep(time.Millisecond)
		outcomes := make(chan error, 8)
		for i := range cap(outcomes) {
			name := "ab"[i%2 : i%2+1]
			command := stream.AppendPublish(nil, "$KV."+name+".k", nil, make([]byte, size))
			c.Stream("$G", "KV_"+name).Propose(command, WaiterFunc(func(_ any, err error) { outcomes <- err }))
		}
		refused := 0
		for range cap(outcomes) {
			if err := <-outcomes; errors.Is(err, ErrOverloaded) {
				refused++
			} else if err != nil {
				t.Fatal(err)
			}
		}
		time.Sleep(time.Second)
		if refused != 3 || budget.Used() != 0 {
			t.Errorf("%d commands were refused, want 3; %d bytes are still charged", refused, budget.Used())
		}
	})
}

func TestSourceOnRocksDBGetsShortEntries(t *testing.T) {
	runInBubble(t, "burst", func(t *testing.T) {
		cfg := bucket("b", 1, api.FileStorage)
		cfg.Metadata, cfg.Sources = map[string]string{api.MetadataStorage: api.StorageRocksDB}, []*api.StreamSource{{Name: "KV_origin"}}
		s := create(t, start(t, Options{Name: "solo"}), cfg)
		time.Sleep(time.Second)
		before := s.Machine().Applied().Index
		s.shard.Call(func() { time.Sleep(time.Second) })
		time.Sleep(time.Millisecond)
		const entries = 10
		commands := entries * stream.EntryCommands(cfg)
		for range commands {
			s.Propose(stream.AppendPublish(nil, "$KV.b.k", nil, nil), WaiterFunc(func(any, error) {}))
		}
		eventually(t, "all are stored", func() bool { return s.Machine().State().LastSeq == uint64(commands) })
		if n := s.Machine().Applied().Index - before; n < entries {
			t.Errorf("%d commands took %d log entries, want at least %d", commands, n, entries)
		}
	})
}
