//go:build linux

package memory

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// hotKeys returns random keys from almost half of a bucket, so that most chunks of its engine stay just over half full.
func hotKeys(keys, puts int) []int {
	r, hot := rand.New(rand.NewPCG(1, 2)), make([]int, puts)
	for i := range hot {
		hot[i] = 32*r.IntN(keys/32) + r.IntN(15)
	}
	return hot
}

// fillMemory creates memory buckets that together take a percentage of the container.
func (s *site) fillMemory(buckets, percent, valueBytes int) (all []*bucket, keysEach int) {
	keysEach = s.limitMiB * mib / 100 * percent / buckets / valueBytes
	for i := range buckets {
		b := s.create(fmt.Sprint("cache", i), jetstream.MemoryStorage, valueBytes)
		b.put(first(keysEach))
		all = append(all, b)
	}
	return all, keysEach
}

func TestRewrittenBuckets(t *testing.T) {
	for _, tt := range []struct {
		name                                  string
		servers, buckets, percent, valueBytes int
		long                                  bool
	}{
		{"one server", 1, 1, 50, 16_000, false},
		{"three replicas", 3, 1, 55, 16_000, true},
		{"several buckets", 1, 8, 55, 16_000, true},
		{"small values", 1, 1, 35, 400, true},
		{"large values", 1, 1, 45, 200_000, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			if tt.long {
				effort.Long(t)
			}
			t.Parallel()
			s := start(t, tt.servers, effort.Pick(192, 512))
			buckets, keys := s.fillMemory(tt.buckets, tt.percent, tt.valueBytes)
			for _, b := range buckets {
				refused := b.tryPuts(hotKeys(keys, 2*keys))
				if refused > keys/2 {
					t.Errorf("%d of %d rewrites were refused", refused, 2*keys)
				}
				b.verify()
			}
		})
	}
}

// A watcher that stalls in its initial values keeps them in memory while they are overwritten.
func TestRewrittenBesideStalledWatcher(t *testing.T) {
	t.Parallel()
	s := start(t, effort.Pick(1, 3), effort.Pick(192, 512))
	buckets, keys := s.fillMemory(1, 50, 16_000)
	b := buckets[0]
	for _, server := range s.servers {
		s.stallWatchers(server, b, 1, "last_per_subject")
	}
	b.tryPuts(first(keys))
	wait.True(t, "puts to be accepted", func() bool { return b.tryPuts(first(keys/4)) == 0 })
	b.verify()
}

// fallBehind pauses a follower while all keys of the buckets are rewritten, so that it needs snapshots.
func (s *site) fallBehind(buckets []*bucket, keys int) (leader, current, behind *process.Server) {
	for _, b := range buckets {
		for range process.MemoryWarmUp { // Until then, the log is on disk.
			b.put(first(1))
		}
	}
	leader, followers := s.roles(buckets[0].name)
	current, behind = followers[0], followers[1]
	s.use(leader)
	s.pause(behind)
	time.Sleep(4 * time.Second) // The leader keeps its log for a follower that it has just heard from.
	for _, b := range buckets {
		s.roles(b.name)
		b.tryPuts(first(keys))
	}
	return leader, current, behind
}

const discarding = "Discarding an outdated memory replica"

func TestCatchUp(t *testing.T) {
	for _, tt := range []struct {
		name             string
		buckets, percent int
		discards         bool
	}{
		{"two copies fit", 1, 20, false},
		{"one copy fits", 1, 50, true},
		{"several buckets", 2, 50, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			effort.Long(t)
			t.Parallel()
			s := start(t, 3, 512)
			buckets, keys := s.fillMemory(tt.buckets, tt.percent, 16_000)
			_, _, behind := s.fallBehind(buckets, keys)
			s.resume(behind)
			for _, b := range buckets {
				s.awaitCurrent(b.name, behind)
			}
			if discarded := strings.Contains(behind.Log(), discarding); discarded != tt.discards {
				t.Errorf("the follower has discarded its copy: %t", discarded)
			}
			s.use(behind)
			for _, b := range buckets {
				b.verify()
			}
		})
	}
}

// The follower has discarded its copy, and the other one is left with the only state. It needs the first one's vote.
func TestCatchUpSurvivesTheLeader(t *testing.T) {
	t.Parallel()
	limit := effort.Pick(160, 512)
	s := startWith(t, 3, limit, fmt.Sprintf("kv { transfer_rate: %dMB }", limit/8))
	buckets, keys := s.fillMemory(1, 45, 16_000)
	b := buckets[0]
	leader, current, behind := s.fallBehind(buckets, keys)
	s.resume(behind)
	behind.AwaitLog(t, discarding)
	leader.Kill()
	if strings.Contains(behind.Log(), "Rebuilt replica") {
		t.Fatal("the transfer had ended before the leader was killed")
	}

	s.use(behind)
	wait.For(t, "a get through the follower", func() error {
		kv, err := s.js.KeyValue(t.Context(), b.name)
		if err != nil {
			return err
		}
		e, err := kv.Get(t.Context(), key(keys-1))
		if errors.Is(err, jetstream.ErrKeyNotFound) || err == nil && e.Revision() != b.revisions[keys-1] {
			t.Fatalf("the get is wrong: %v, %v", e, err)
		}
		return err
	})
	s.awaitCurrent(b.name, current, behind)
	b.put(first(10))
	b.verify()

	// Now the follower's copy has to serve.
	s.launch(leader)
	s.awaitCurrent(b.name, leader)
	current.Kill()
	s.awaitCurrent(b.name, behind)
	b.verify()
}

// Listings pause while their bucket is rewritten, so the server must take their views away. They still have every key.
func TestListingsNearTheLimit(t *testing.T) {
	t.Parallel()
	s := start(t, effort.Pick(1, 3), 192)
	b, keys := s.create("cache", jetstream.MemoryStorage, 2000), 192*mib/100*45/2000
	b.put(first(keys))
	var listers []jetstream.KeyLister
	for _, server := range s.servers { // Flow control stops each listing, because nothing reads its keys yet.
		kv := must(must(jetstream.New(server.Connect(t))).KeyValue(t.Context(), b.name))
		listers = append(listers, must(kv.ListKeys(t.Context())))
	}
	for range 2 { // The keys that the listings have delivered are then the first to come again.
		b.tryPuts(first(keys))
	}
	wait.True(t, "puts to be accepted", func() bool { return b.tryPuts(first(keys/4)) == 0 })
	for _, lister := range listers {
		found := map[string]bool{}
		for name := range lister.Keys() {
			found[name] = true
		}
		if len(found) != keys {
			t.Errorf("a listing has %d of %d keys", len(found), keys)
		}
	}
}
