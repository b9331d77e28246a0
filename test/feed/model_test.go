//go:build unix

package feed

import (
	"flag"
	"fmt"
	"math/rand/v2"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var seed = flag.Uint64("seed", 1, "of the model test")

// model is what readers must end up with.
type model struct {
	*world
	current values          // in the bucket, its views, mirrors and backups
	sourced values          // in sources, which apply only markers
	erased  map[string]bool // the keys whose first value no mirror may retain; true if no source may either
	leaders sync.Map        // what Observe last reported for each key
}

func (m *model) put(key, value string) uint64 {
	m.current[key], m.sourced[key] = value, value
	return must(m.kv.PutString(m.Context(), key, value))
}

func (m *model) marked(key string, err error) {
	check(err)
	delete(m.current, key)
	delete(m.sourced, key)
}

func (m *model) purge(filter string, options ...jetstream.StreamPurgeOpt) {
	check(must(m.js.Stream(m.Context(), "KV_b")).Purge(m.Context(), append(options, jetstream.WithPurgeSubject("$KV.b."+filter))...))
}

// way is a way in which a key or its value can go. The key has had the values "first" and "second", and is the only one
// that matches the wildcard filter.
type way struct {
	name string
	do   func(m *model, key, filter string)
}

var ways = []way{
	{"overwritten", func(m *model, key, _ string) {
		for i := range 3 {
			m.put(key, fmt.Sprint(i))
		}
	}},
	{"compacted", func(m *model, key, _ string) { m.marked(key, m.kv.Delete(m.Context(), key)) }},
	{"compacted-by-client", func(m *model, key, _ string) {
		m.marked(key, m.kv.Delete(m.Context(), key))
		m.purge(key)
	}},
	{"purged", func(m *model, key, _ string) {
		m.marked(key, m.kv.Purge(m.Context(), key))
		m.erased[key] = true
	}},
	{"rotated", func(m *model, key, _ string) {
		m.marked(key, m.kv.Purge(m.Context(), key))
		m.put(key, "third")
		m.put(key, "fourth") // It displaces the marker.
		m.erased[key] = true
	}},
	{"stream-purge", func(m *model, key, filter string) {
		m.purge(filter)
		delete(m.current, key)
		m.erased[key] = false
	}},
	{"history-purge", func(m *model, key, filter string) {
		m.purge(filter, jetstream.WithPurgeKeep(1))
		m.erased[key] = false
	}},
	{"retained-purge", func(m *model, key, filter string) {
		m.marked(key, m.kv.Delete(m.Context(), key))
		m.purge(key)
		m.purge(filter)
		m.erased[key] = false
	}},
	{"message-delete", func(m *model, key, _ string) {
		check(must(m.js.Stream(m.Context(), "KV_b")).DeleteMsg(m.Context(), must(m.kv.Get(m.Context(), key)).Revision()))
		m.current[key] = "first"
	}},
	{"expired", func(m *model, key, _ string) {
		for range 2 {
			must(m.js.Publish(m.Context(), "$KV.b."+key, []byte("brief"), jetstream.WithMsgTTL(time.Second)))
		}
		delete(m.current, key)
		m.sourced[key] = "brief"
	}},
	{"lease-ended", func(m *model, key, _ string) {
		b := must(cleatkv.Open(m.Context(), m.js, "b"))
		lease := must(b.Grant(m.Context(), time.Minute))
		check(b.Update(m.Context(), func(tx *cleatkv.Tx) error {
			tx.Put(key, []byte("leased"), lease.Attach())
			return nil
		}))
		m.marked(key, lease.Revoke())
	}},
}

func (m *model) awaitCopies() {
	m.Helper()
	awaitBucket(m.T, m.js, "b", m.current)
	for _, c := range m.copies {
		if c.mirror {
			awaitBucket(m.T, c.js, c.name, m.current)
		} else {
			awaitBucket(m.T, c.js, c.name, m.sourced)
		}
	}
}

// checkPast requires of each copy the origin's markers once and in order, and the first values that were not purged.
func (m *model) checkPast() {
	outline := func(entries []api.PastEntry) (markers []string, first values) {
		first = values{}
		for _, e := range entries {
			if e.Deleted {
				markers = append(markers, fmt.Sprint(e.Key, e.Purge))
			} else if string(e.Value) == "first" {
				first[e.Key] = "first"
			}
		}
		return markers, first
	}
	origin, _ := past(m.T, m.js, "b")
	for _, c := range m.copies {
		wantMarkers, wantFirst := outline(origin)
		for key, byMarker := range m.erased {
			delete(wantFirst, key)
			if !byMarker && !c.mirror {
				wantFirst[key] = "first"
			}
		}
		wait.For(m, "the past of "+c.name, func() error {
			entries, complete := past(m.T, c.js, c.name)
			markers, first := outline(entries)
			if missed := c.missed(m.T); !complete || missed != nil || !slices.Equal(markers, wantMarkers) {
				return fmt.Errorf("complete: %t, missed: %+v, markers: %v, want %v", complete, missed, markers, wantMarkers)
			}
			return wantFirst.differ(first)
		})
	}
}

func (m *model) observe(b *cleatkv.Bucket, key string) {
	var running sync.WaitGroup
	m.Cleanup(running.Wait)
	running.Go(func() {
		for leader := range b.Observe(m.Context(), key) {
			m.leaders.Store(key, leader.Value)
		}
	})
}

func (m *model) awaitObservers(keys []string) {
	for _, key := range keys {
		wait.True(m, "the observer of "+key, func() bool {
			value, _ := m.leaders.Load(key)
			return value == m.current[key]
		})
	}
}

// awaitBackup requires that a moment, at which the bucket had its current values, can be restored.
func (m *model) awaitBackup(target, as string, at time.Time) {
	wait.For(m, "a backup of "+as, func() error {
		_, err := process.Output(m.hub.Cleat("", "backup", "restore", target, "--bucket", "b", "--as", as, "--to-time", at.Format(time.RFC3339Nano)))
		return err
	})
	awaitBucket(m.T, m.js, as, m.current)
}

func (m *model) now() time.Time { return must(m.js.Stream(m.Context(), "KV_b")).CachedInfo().TimeStamp }

// Every way in which a key can go reaches every reader: while it is connected, from the change window, and from the
// retention window.
func TestEveryRemovalReachesEveryReader(t *testing.T) {
	t.Parallel()
	random, target, network := rand.New(rand.NewPCG(*seed, 0)), t.TempDir(), new(link)
	m := &model{world: newWorld(t, nil), current: values{}, sourced: values{}, erased: map[string]bool{}}
	client := connect(t, m.hub.URLs(2), nats.SetCustomDialer(network))
	b := must(cleatkv.Open(t.Context(), client, "b"))
	view := must(b.View(t.Context(), ">"))
	defer view.Close()
	follow := func() *process.Program {
		return process.Background(t, m.hub.Cleat("", "backup", "create", target, "--follow", "--interval", "1s", "b"))
	}
	backup := follow()
	wait.True(t, "the first backup", func() bool {
		out, _ := process.Output(m.hub.Cleat("", "backup", "list", target))
		return strings.Contains(out, " complete")
	})
	for _, phase := range []string{"present", "absent", "restarted"} {
		var keys []string
		for _, w := range ways {
			key := phase + "." + w.name + ".k"
			m.put(key, "first")
			m.put(key, "second")
			m.observe(b, key)
			keys = append(keys, key)
		}
		m.awaitCopies()
		m.awaitObservers(keys)
		var moment time.Time
		remove := func() {
			for _, i := range random.Perm(len(ways)) {
				ways[i].do(m, keys[i], strings.TrimSuffix(keys[i], "k")+"*")
				if random.IntN(2) == 0 {
					m.put(fmt.Sprint("other", random.IntN(3)), keys[i])
				}
			}
			for _, key := range keys {
				if m.current[key] == "" {
					awaitCompaction(t, m.js, key)
				}
			}
			moment = m.now()
		}
		if phase == "present" {
			remove()
		} else {
			check(backup.Signal(syscall.SIGTERM))
			<-backup.Done()
			network.down.Store(true)
			check(client.Conn().ForceReconnect())
			m.absent(phase == "restarted", remove)
			awaitBucket(t, m.js, "b", m.current)
			network.down.Store(false)
			backup = follow()
		}
		m.awaitCopies()
		m.checkPast()
		awaitView(t, view, m.current)
		m.awaitObservers(keys)
		m.awaitBackup(target, phase, moment)
	}
}

// Beyond the origin's windows, a mirror converges, and every copy that was away reports its loss until that is accepted.
func TestCopiesReportWhatTheyHaveMissed(t *testing.T) {
	t.Parallel()
	m := &model{world: newWorld(t, map[string]string{api.MetadataRetainBytes: "4000"}), current: values{}, sourced: values{}}
	m.put("gone", "first")
	m.put("late", "first")
	m.awaitCopies()
	m.absent(true, func() {
		check(m.kv.Delete(t.Context(), "gone"))
		delete(m.current, "gone")
		awaitCompaction(t, m.js, "gone")
		// This marker is compacted after the window has dropped later revisions, so it can still be replayed.
		compactAfter := func(age string) {
			must(process.Output(m.hub.Cleat("", "kv", "edit", "b", "--compact-after", age, "--force")))
		}
		compactAfter("24h")
		m.marked("late", m.kv.Delete(t.Context(), "late"))
		for range 6 {
			m.put("kept", strings.Repeat("x", 2000))
		}
		compactAfter("1s")
		awaitCompaction(t, m.js, "late")
	})
	m.copies = m.copies[2:] // Those on n0 were present.
	m.awaitCopies()
	m.absent(false, func() {}) // The loss is stored.
	m.awaitCopies()
	for _, c := range m.copies {
		wait.True(t, "the report of "+c.name, func() bool { return c.missed(t) != nil })
		if _, complete := past(t, c.js, c.name); complete || c.missed(t).Deletes.IsZero() != c.mirror {
			t.Errorf("%s: complete: %t, missed: %+v", c.name, complete, c.missed(t))
		}
		if out, _ := m.edge.Cleat("", "kv", "info", c.name, "-s", c.js.Conn().ConnectedUrl()).CombinedOutput(); !strings.Contains(string(out), "has missed") {
			t.Errorf("kv info %s does not warn:\n%s", c.name, out)
		}
	}
	if out, err := process.Output(m.edge.Cleat("", "kv", "get", "mirror", "gone", "--at", "3")); err == nil || !strings.Contains(err.Error(), "has missed") {
		t.Errorf("a read of the missed revision: %s, %v", out, err)
	}
	findings := func() [][]string {
		out, _ := m.edge.Cleat("", "cluster", "check").CombinedOutput()
		return regexp.MustCompile(`kv edit (\w+) --metadata '?([\w.=:-]+Z)`).FindAllStringSubmatch(string(out), -1)
	}
	wait.True(t, "two findings", func() bool { return len(findings()) == 2 })
	for _, f := range findings() {
		must(process.Output(m.edge.Cleat("", "kv", "edit", f[1], "--metadata", f[2])))
	}
	wait.True(t, "no finding", func() bool { return len(findings()) == 0 })
}
