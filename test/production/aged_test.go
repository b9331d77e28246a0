//go:build unix

package production

import (
	"context"
	"flag"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/aged"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	revisions = flag.Int("revisions", 5000, "the retained revisions of each aged bucket; it has three markers for every ten")
	watchers  = flag.Int("watchers", 3, "the watchers of quiet keys in each aged bucket")
	absence   = flag.Duration("absence", 2*time.Second, "how long a server is away")
)

// agedClients use the aged buckets during every step.
type agedClients struct {
	apps     *applications
	buckets  []*aged.Bucket
	conns    []jetstream.JetStream
	watchers []*aged.Watchers // by bucket
	cancel   context.CancelFunc
	running  sync.WaitGroup
}

// age creates one aged bucket on each engine.
func (a *agedClients) age() {
	c := a.apps.c
	js := a.apps.connect(operator, 0)
	defer js.Conn().Close()
	for _, engine := range []string{"file", "rocksdb"} {
		b := &aged.Bucket{Name: "aged-" + engine, Engine: engine, Revisions: *revisions, Markers: *revisions * 3 / 10, QuietKeys: min(2000, *revisions/50)}
		c.cli(operator, "", b.Add()...)
		var limit []string
		c.await("the contents of "+b.Name, func() (err error) { limit, err = b.Age(js); return err })
		c.cli(operator, "", limit...)
		a.buckets = append(a.buckets, b)
	}
}

// start runs the keys that keep expiring and the watchers.
func (a *agedClients) start() {
	var ctx context.Context
	ctx, a.cancel = context.WithCancel(context.Background())
	for i := range a.apps.c.Servers {
		a.conns = append(a.conns, a.apps.connect(operator, i))
	}
	for i, b := range a.buckets {
		js := a.conns[i]
		a.running.Go(func() { b.KeepExpiring(ctx, js) })
		a.apps.c.await("the watchers of "+b.Name, func() error {
			w, err := b.Watch(a.conns, *watchers)
			if err == nil {
				a.watchers = append(a.watchers, w)
			}
			return err
		})
	}
}

func (a *agedClients) stop() {
	a.cancel()
	for _, js := range a.conns {
		js.Conn().Close()
	}
	for _, w := range a.watchers {
		w.Stop()
	}
	a.conns, a.watchers = nil, nil
	a.running.Wait()
}

// verify checks that every watcher has survived the step.
func (a *agedClients) verify() {
	c := a.apps.c
	for i, w := range a.watchers {
		name := a.buckets[i].Name
		c.await("a change in "+name, func() error { _, err := c.try(operator, "", "kv", "put", name, w.Probe, "changed"); return err })
		c.await("the watchers of "+name, w.Probed)
	}
}

// writeDuring puts about 100 keys per second into each aged bucket while step runs. It then checks that the bucket has
// each acknowledged one.
func (a *agedClients) writeDuring(key func(b *aged.Bucket, i int) string, step func()) {
	c := a.apps.c
	ctx, cancel := context.WithCancel(context.Background())
	defer cancel()
	var writers sync.WaitGroup
	acknowledged := make([]map[string]uint64, len(a.buckets))
	for n, b := range a.buckets {
		acknowledged[n] = map[string]uint64{}
		js := a.conns[n]
		writers.Go(func() {
			tick := time.Tick(10 * time.Millisecond)
			for i := 0; ctx.Err() == nil; i++ {
				if ack, err := js.Publish(context.Background(), "$KV."+b.Name+"."+key(b, i), []byte("live")); err == nil {
					acknowledged[n][key(b, i)] = ack.Sequence
				}
				<-tick
			}
		})
	}
	step()
	cancel()
	writers.Wait()
	for n, b := range a.buckets {
		if len(acknowledged[n]) == 0 {
			c.t.Errorf("%s accepted no write", b.Name)
		}
		contents := a.apps.read(b.Name)
		for key, revision := range acknowledged[n] {
			if contents[key].Revision < revision {
				c.t.Fatalf("%s has lost revision %d of %s", b.Name, revision, key)
			}
		}
	}
}

// compact removes the markers while deleted keys are created again.
func (s *scenario) compact() {
	s.aged.writeDuring(func(b *aged.Bucket, i int) string { return fmt.Sprint("gone.", i*7919%b.Markers) }, func() {
		for _, b := range s.aged.buckets {
			s.cli(operator, "", "kv", "compact", b.Name, "--force") // It keeps markers for 30 minutes.
			s.cli(operator, "", "kv", "edit", b.Name, "--compact-after", "1s", "--force")
		}
		for _, b := range s.aged.buckets {
			// Each batch takes a commit, which competes with the applications. Allow for 1,000 markers per second.
			wait.Within(s.t, patience+time.Duration(b.Markers)*time.Millisecond, "the compaction of "+b.Name, func() error {
				info, err := b.Info(s.aged.conns[0])
				if err == nil && (info.KeyCounts == nil || info.KeyCounts.Markers > aged.Transient) {
					err = fmt.Errorf("it has %+v", info.KeyCounts)
				}
				return err
			})
		}
	})
}

// stayAway stops a server for a while. It must catch up from the log, without a copy of any bucket.
func (s *scenario) stayAway() {
	victim := s.Servers[2] // The writers use the other two.
	snapshots := func() (n int) {
		for _, server := range s.Servers[:2] {
			n += strings.Count(server.Log(), "Sent snapshot")
		}
		return n
	}
	before := snapshots()
	s.aged.writeDuring(func(_ *aged.Bucket, i int) string { return fmt.Sprint("busy.", i%100) }, func() {
		s.must(victim.Stop())
		time.Sleep(*absence)
		s.must(victim.Launch())
		s.awaitHealthy()
	})
	if n := snapshots() - before; n > 0 {
		s.t.Errorf("%s was sent %d snapshots after %s", victim.Name, n, *absence)
	}
}
