package delivery

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream"
)

// retainingBucket has a retention window and strict resumes, so that an incomplete resume fails the test.
func retainingBucket(t *testing.T, history int64, metadata ...string) *group {
	g := watchedBucket(t, history, map[string]string{api.MetadataRetain: "1h", api.MetadataResume: api.ResumeStrict})
	for i := 0; i < len(metadata); i += 2 {
		g.config.Metadata[metadata[i]] = metadata[i+1]
	}
	g.apply(stream.EncodeConfigure(&stream.Configure{Config: g.config, Revision: 3, Created: 1, Retains: true, Links: true}))
	return g
}

// reinstall replaces the replica's state by a snapshot of itself, which empties the log in memory.
func (g *group) reinstall() {
	var snapshot bytes.Buffer
	if _, err := g.machine.WriteSnapshot(&snapshot); err != nil {
		g.t.Fatal(err)
	}
	if err := installSnapshot(g.machine, &snapshot); err != nil {
		g.t.Fatal(err)
	}
}

func TestResumeFromRetentionWindow(t *testing.T) {
	g := retainingBucket(t, 1)
	g.apply(putOf("a"), putOf("a"), deleteOf("a"), dropOf("a"), putOf("b"), purgeOf("b"), putOf("c"), putOf("c"))
	lagging := g.watch(from(2))
	g.reinstall()
	g.watch(from(1)).expect(0, 1, 2, 3, 5, 6, 7) // The purge has erased revision 4.
	start := time.Unix(0, 1)
	g.watch(api.ConsumerConfig{DeliverPolicy: api.DeliverByStartTime, OptStartTime: &start}).expect(0, 1, 2, 3, 5, 6, 7)
	g.watch(api.ConsumerConfig{}).expect(0, 5, 7) // A history shows only what the bucket keeps.
	g.apply(putOf("c"))
	lagging.expect(0, 2, 3, 5, 6, 7, 8)

	// A purge of changes that a watcher has counted must not leave it waiting for them.
	w := g.watch(from(1))
	g.apply(dropOf("c"))
	if got, pending := w.fetch(100); !slices.Equal(got, []uint64{1, 2, 3, 5}) || pending != 0 {
		t.Errorf("received %v with %d pending", got, pending)
	}
}

// The newest revision of a key leaves while an older one stays, as after a per-key TTL without markers.
func TestResumeAfterNewestRevisionLeft(t *testing.T) {
	g := retainingBucket(t, 2)
	g.apply(putOf("a"), putOf("a"), putOf("b"))
	lagging := g.watch(from(1))
	g.apply(stream.EncodeDelete(&stream.Delete{Seq: 2}))
	lagging.expect(0, 1, 2, 3)
	g.watch(from(1)).expect(0, 1, 2, 3)
	g.apply(purgeOf("a"))
	g.watch(from(1)).expect(0, 3, 4)
}

func TestResumeBeforeRetentionWindowIsRefused(t *testing.T) {
	g := retainingBucket(t, 1, api.MetadataRetainBytes, "250") // room for two records
	g.apply(putOf("a"), putOf("a"), putOf("a"), putOf("a"), putOf("a"))
	g.reinstall()
	g.watch(from(3)).expect(0, 3, 4, 5)
	if _, refused := g.tryWatch(from(2)); refused == nil {
		t.Error("an incomplete resume was accepted")
	}
}

// Watchers resume anywhere, lag out of the log in memory and live through snapshots, and receive every revision.
func TestRetainedWatchersMissNothing(t *testing.T) {
	for seed := range uint64(4) {
		random := rand.New(rand.NewPCG(seed, 33))
		g := retainingBucket(t, 1+int64(seed%2))
		type follower struct {
			*testWatcher
			prefix string
			since  uint64
			got    []uint64
		}
		var followers []*follower
		keyOf := []string{""} // by revision
		for range 200 {
			for range 1 + random.IntN(6) {
				key := fmt.Sprint("p", random.IntN(3), ".k", random.IntN(4))
				keyOf = append(keyOf, key)
				if random.IntN(6) == 0 {
					g.apply(deleteOf(key), dropOf(key))
				} else {
					g.apply(write(key, "", random.IntN(2000)))
				}
			}
			switch random.IntN(20) {
			case 0:
				g.reinstall()
			case 1:
				f := &follower{prefix: []string{"", "p0.", "p1."}[random.IntN(3)], since: 1 + random.Uint64N(uint64(len(keyOf)))}
				cfg := from(f.since)
				cfg.FilterSubject = "$KV.b." + f.prefix + ">"
				f.testWatcher = g.watch(cfg)
				followers = append(followers, f)
			}
			for i, f := range followers {
				if random.IntN(2+20*(i%3)) == 0 {
					got, _ := f.fetch(1 + random.IntN(40))
					f.got = append(f.got, got...)
				}
			}
		}
		for _, f := range followers {
			var want []uint64
			for seq := f.since; seq < uint64(len(keyOf)); seq++ {
				if strings.HasPrefix(keyOf[seq], f.prefix) {
					want = append(want, seq)
				}
			}
			if len(f.got) > len(want) || !slices.Equal(f.got, want[:len(f.got)]) {
				t.Fatalf("seed %d: received %v, want a prefix of %v", seed, f.got, want)
			}
			f.expect(0, want[len(f.got):]...)
		}
	}
}

// installSnapshot stages and installs a snapshot, as a server that receives one does.
func installSnapshot(m *stream.Stream, r io.Reader) error {
	staged, err := m.StageSnapshot(r)
	if err != nil {
		return err
	}
	return m.InstallStaged(staged)
}
