package cluster

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/tenant"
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
			s.ShardOf(&host.AccountShards{Name: "noisy"}, 1, env{s}).Call(func() { time.Sleep(4 * time.Second) })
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

func TestShardsPerAccount(t *testing.T) {
	runInBubble(t, "whatever the CPUs", func(t *testing.T) {
		c := start(t, Options{Name: "solo"})
		account, used := &host.AccountShards{Name: "A"}, map[*replica.Shard]bool{}
		for group := range wal.GroupID(40) {
			used[c.ShardOf(account, group, env{c})] = true
		}
		if len(used) != 3 {
			t.Errorf("%d shards, want 3", len(used))
		}
	})
}

func TestShardsAreBounded(t *testing.T) {
	runInBubble(t, "many accounts", func(t *testing.T) {
		c := start(t, Options{FS: vfs.NewMem(), Name: "solo"})
		owners := map[*replica.Shard]int{}
		for account := range 2 * host.ShardsMax {
			shards := &host.AccountShards{Name: fmt.Sprint(account)}
			for group := range wal.GroupID(40) {
				shard := c.ShardOf(shards, group, env{c})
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

// Accounts that come and go leave nothing behind, and do not use up the shards.
func TestReleasedAccountFreesItsShards(t *testing.T) {
	runInBubble(t, "one account after another", func(t *testing.T) {
		tenants := tenant.NewRegistry(nil)
		c := start(t, Options{FS: vfs.NewMem(), Name: "solo", Tenants: tenants})
		const accounts = 20 // more than the shards of one
		used, done := map[*replica.Shard]bool{}, make(chan error, 1)
		await := func() {
			if err := <-done; err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
		}
		for i := range accounts {
			name := fmt.Sprint("A", i)
			c.CreateStream(name, bucket("b", 1, api.MemoryStorage), meta.Limits{}, func(_ *Stream, _ bool, err error) { done <- err })
			await()
			used[c.Stream(name, "KV_b").shard] = true
			tenants.Release(tenants.Get(name))
			if tenants.Lookup(name) == nil {
				t.Fatal("an account with a stream was released")
			}
			c.DeleteStream(name, "KV_b", func(_ *meta.Stream, err error) { done <- err })
			await()
			tenants.Release(tenants.Get(name))
			if tenants.Lookup(name) != nil {
				t.Fatal("an account without streams is still held")
			}
		}
		if len(used) == accounts {
			t.Error("no account got the shards of a released one")
		}
	})
}
