//go:build linux

package memory

import (
	"context"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// A release rewrites a bucket of 30 MB.
const (
	releaseKeys       = 300
	releaseValueBytes = 100_000
)

// Hosts watch a bucket over slow links. The long form is the pod of "cleat init --kubernetes".
func TestSlowFleet(t *testing.T) {
	t.Parallel()
	hosts := effort.Pick(50, 1000)
	s := start(t, 1, effort.Pick(256, 2048))
	b := s.create("config", jetstream.FileStorage, releaseValueBytes)
	ctx, cancel := context.WithTimeout(t.Context(), patience)
	defer cancel()
	var reading sync.WaitGroup
	for range hosts {
		link := process.NewLink(process.LinkOptions{Rate: effort.Pick(4, 1) * process.Mbit})
		t.Cleanup(link.Close)
		nc := must(nats.Connect(must(link.To(s.servers[0].Addr)), nats.Timeout(patience)))
		t.Cleanup(nc.Close)
		w := must(must(must(jetstream.New(nc)).KeyValue(ctx, b.name)).WatchAll(ctx))
		<-w.Updates()
		reading.Go(func() {
			for revision := uint64(1); revision <= effort.Pick[uint64](20, 5); revision++ {
				if e := <-w.Updates(); e == nil || e.Revision() != revision {
					t.Errorf("a host has not received revision %d", revision)
					return
				}
			}
		})
	}
	b.put(first(releaseKeys))
	reading.Wait()
}

// Watchers stop reading, in their initial values or before a release. Another one keeps up.
func TestStalledWatchers(t *testing.T) {
	for _, policy := range []string{"last_per_subject", "new"} {
		t.Run(policy, func(t *testing.T) {
			t.Parallel()
			s := start(t, 1, effort.Pick(256, 1024))
			b := s.create("config", jetstream.FileStorage, releaseValueBytes)
			b.put(first(releaseKeys))
			s.stallWatchers(s.servers[0], b, effort.Pick(200, 3000), policy)
			ctx, cancel := context.WithTimeout(t.Context(), patience)
			defer cancel()
			w := must(b.WatchAll(ctx, jetstream.UpdatesOnly()))
			for k := range releaseKeys {
				b.put([]int{k})
				if e := <-w.Updates(); e == nil || e.Revision() != b.revisions[k] {
					t.Fatalf("the watcher that reads has not received revision %d", b.revisions[k])
				}
			}
		})
	}
}
