//go:build linux

package clients

import (
	"context"
	"flag"
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var seed = flag.Uint64("seed", 1, "the seed of the scenario view-model; with an even one, planned-stop stops a follower")

// viewModel changes and removes keys in every way, while connections break. Each snapshot of each view must be a state that the
// bucket has had, in order, and the last one must be that of the servers.
func viewModel(w *world) {
	random := rand.New(rand.NewPCG(*seed, 0))
	link := process.NewLink(process.LinkOptions{Rate: 100 * process.Mbit})
	w.t.Cleanup(link.Close)
	address, err := link.To(w.Servers[0].Addr)
	must(w.t, err)
	w.start(process.App, func() string { return address })

	states := []state{{}}
	record := func(changes state) {
		next := maps.Clone(states[len(states)-1])
		maps.Copy(next, changes)
		maps.DeleteFunc(next, func(_, value string) bool { return value == "" })
		states = append(states, next)
	}
	key := func() string { return fmt.Sprint("data.", random.IntN(12)) }
	for step := range effort.Pick(150, 3000) {
		value, k := fmt.Sprint(step), key()
		changes := state{k: value}
		switch n := random.IntN(100); {
		case n < 70:
			for range random.IntN(8) {
				changes[key()] = []string{value, value, ""}[random.IntN(3)]
			}
			w.commit(changes)
			w.commit(state{"other": value}) // The bucket's last revision is not always in the filter.
			record(changes)
		case n < 82: // A stream purge leaves no marker.
			w.eventually("a stream purge", func(ctx context.Context) error {
				stream, err := w.js.Stream(ctx, "KV_"+w.name)
				if err != nil {
					return err
				}
				return stream.Purge(ctx, jetstream.WithPurgeSubject("$KV."+w.name+"."+k), jetstream.WithPurgeSequence(stream.CachedInfo().State.LastSeq+1))
			})
			record(state{k: ""})
		case n < 90:
			lease, err := w.bucket.Grant(w.t.Context(), time.Hour)
			must(w.t, err)
			changes[key()] = value
			w.commit(changes, lease.Attach())
			record(changes)
			must(w.t, lease.Revoke())
			for k := range changes {
				changes[k] = ""
			}
			record(changes)
		case n < 92:
			w.commit(changes, cleatkv.TTL(time.Second))
			record(changes)
			wait.True(w.t, "the key expires", func() bool { return len(w.stored(k)) == 0 })
			record(state{k: ""})
		case n < 94:
			w.cleat("cluster", "step-down", w.name)
		case n < 97:
			link.Reset()
		default:
			w.awaitViews()
		}
	}
	if last, stored := states[len(states)-1], w.stored("data.>"); !maps.Equal(last, stored) {
		w.t.Fatalf("seed %d: the model has %v, and the servers %v", *seed, last, stored)
	}
	w.awaitViews()
	w.each(func(a *app) error {
		at := 0
		for _, shown := range a.shown {
			skipped := slices.IndexFunc(states[at:], func(s state) bool { return maps.Equal(s, shown) })
			if skipped < 0 {
				return fmt.Errorf("seed %d: after state %d, %v, the view has shown %v", *seed, at, states[at], shown)
			}
			at += skipped
		}
		w.t.Logf("%s has shown %d of %d states", a.name, len(a.shown), len(states))
		return nil
	})
}
