package cluster

import (
	"fmt"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestBlockedAccountDelaysNoOther(t *testing.T) {
	runInBubble(t, "three servers", func(t *testing.T) {
		c := newTrio(t, 3)
		create(t, c.servers[0], bucket("b", 3, api.FileStorage))
		time.Sleep(20 * time.Second) // The group is quiesced and depends on liveness frames.
		leader := c.leaderOf("KV_b")
		term := c.servers[leader].Stream("$G", "KV_b").Term()
		for _, s := range c.servers {
			s.ShardOf("noisy", 1, env{s}).Call(func() { time.Sleep(4 * time.Second) })
		}
		time.Sleep(3 * time.Second)
		begun := time.Now()
		c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
		if took := time.Since(begun); took > 100*time.Millisecond {
			t.Errorf("a put took %s", took)
		}
		if now := c.servers[leader].Stream("$G", "KV_b").Term(); now != term {
			t.Errorf("the term changed from %d to %d", term, now)
		}
		time.Sleep(2 * time.Second)
	})
}

func TestShardsAreBounded(t *testing.T) {
	runInBubble(t, "many accounts", func(t *testing.T) {
		c := start(t, Options{FS: vfs.NewMem(), Name: "solo"})
		owners := map[*replica.Shard]int{}
		for account := range 2 * host.ShardsMax {
			for group := range wal.GroupID(40) {
				shard := c.ShardOf(fmt.Sprint(account), group, env{c})
				if owner, used := owners[shard]; !used {
					owners[shard] = account
				} else if owner != account && len(owners) < host.ShardsMax {
					t.Fatalf("accounts %d and %d share one of %d shards", owner, account, len(owners))
				}
			}
		}
		if len(owners) != host.ShardsMax {
			t.Errorf("%d shards, want %d", len(owners), host.ShardsMax)
		}
	})
}
