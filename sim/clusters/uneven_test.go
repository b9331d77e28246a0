package clusters

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/sim/simnet"
)

// loaded runs a scenario on three servers, while a client of the second one writes up to 200 kB/s to a bucket that the
// first one leads. Replicas cannot move, because every server has one.
func loaded(t *testing.T, scenario func(t *testing.T, w *world, b *bucket, hosts []*host)) {
	script(t, 1, 3, func(t *testing.T, w *world) {
		b := &bucket{Bucket: kv.Bucket{Name: "b", History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
		w.within(healTime, "create the bucket", func() error {
			_, err := w.hosts[0].call("STREAM.CREATE."+kv.StreamName(b.Name), b.StreamConfig())
			return err
		})
		time.Sleep(5 * time.Second)
		first := slices.Index(w.hosts, w.leader(b))
		hosts := slices.Concat(w.hosts[first:], w.hosts[:first])

		var writing sync.WaitGroup
		defer writing.Wait()
		ctx, stop := context.WithCancel(t.Context())
		defer stop()
		defer w.heal()
		writing.Go(func() {
			for range loop.Every(ctx, 100*time.Millisecond, nil) {
				_, _ = hosts[1].request(kv.Subject(b.Name, "load"), "", make([]byte, 20_000)) // Only the scenario is judged.
			}
		})
		scenario(t, w, b, hosts)
	})
}

// changeLinks changes both directions of all links of a server.
func (h *host) changeLinks(change func(*simnet.Link)) {
	for _, other := range h.w.hosts {
		h.w.wire.Change(h.address, other.address, change)
		h.w.wire.Change(other.address, h.address, change)
	}
}

// onlyUnready returns an error unless all servers but the given one, which may be nil, are ready.
func (w *world) onlyUnready(want *host) error {
	for _, h := range w.hosts {
		if err := h.open().cluster.Serving(); (err != nil) != (h == want) {
			return fmt.Errorf("the readiness of %s is %v", h.name, err)
		}
	}
	return nil
}

func TestLaggingFollowerForwardsReadsAndIsSidelined(t *testing.T) {
	loaded(t, func(t *testing.T, w *world, b *bucket, hosts []*host) {
		slow := hosts[2]
		slow.changeLinks(func(l *simnet.Link) { l.Rate = 50_000 })
		time.Sleep(6 * time.Second)
		if _, err := hosts[0].request(kv.Subject(b.Name, "k"), "", []byte("new")); err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		m, err := slow.request("$JS.API.DIRECT.GET."+kv.StreamName(b.Name)+"."+kv.Subject(b.Name, "k"), "", nil)
		if took := time.Since(began); err != nil || string(m.data) != "new" || took > 2*time.Second {
			t.Errorf("a get took %s and returned %+v, %v", took, m, err)
		}
		if slow.stream(b).Progress().UpToDate() {
			t.Error("its watchers are told that they are current")
		}
		w.within(grayTime-6*time.Second, "the follower is unready", func() error { return w.onlyUnready(slow) })
		w.heal()
		w.within(grayTime, "it is ready again", func() error { return w.onlyUnready(nil) })
	})
}

// watchKey starts an ordered consumer for a client of this server, and returns the time of its latest delivery.
func (h *host) watchKey(t *testing.T, b *bucket, key string) *atomic.Int64 {
	l, latest, stream := h.now(), new(atomic.Int64), kv.StreamName(b.Name)
	inbox, stop := l.subscribe(func(m *broker.Msg) {
		if len(m.Data) > 0 {
			latest.Store(time.Now().UnixNano())
		} else if m.Reply != "" { // flow control
			go l.publish(strings.Clone(m.Reply), "", "", nil)
		}
	})
	t.Cleanup(stop)
	_, err := h.call("CONSUMER.CREATE."+stream+"."+key, map[string]any{"stream_name": stream, "config": map[string]any{
		"name": key, "filter_subject": kv.Subject(b.Name, key), "deliver_subject": inbox, "ack_policy": "none", "mem_storage": true,
		"num_replicas": 1, "max_deliver": 1, "flow_control": true, "idle_heartbeat": heartbeat,
	}})
	if err != nil {
		t.Fatal(err)
	}
	return latest
}

// The link carries the load once, but not a second time for a watcher on the leader.
func TestWatchersLetALaggingFollowerCatchUp(t *testing.T) {
	loaded(t, func(t *testing.T, _ *world, b *bucket, hosts []*host) {
		slow := hosts[2]
		busy, quiet := slow.watchKey(t, b, "load"), slow.watchKey(t, b, "quiet")
		slow.changeLinks(func(l *simnet.Link) { l.Rate = 50_000 })
		time.Sleep(10 * time.Second)
		slow.changeLinks(func(l *simnet.Link) { l.Rate = 300_000 })
		if _, err := hosts[0].request(kv.Subject(b.Name, "quiet"), "", []byte("new")); err != nil {
			t.Fatal(err)
		}
		time.Sleep(2 * time.Second)
		if quiet.Load() == 0 {
			t.Error("the watcher of another key waits for the backlog")
		}
		time.Sleep(40 * time.Second)
		if idle := time.Since(time.Unix(0, busy.Load())); slow.stream(b).PrefersLeader() || idle > time.Second {
			t.Errorf("the follower has not caught up; the last delivery was %s ago", idle)
		}
	})
}

func TestLongerRouteMovesAtMostALeader(t *testing.T) {
	for _, oneWay := range []time.Duration{65 * time.Millisecond, 300 * time.Millisecond} {
		loaded(t, func(t *testing.T, w *world, b *bucket, hosts []*host) {
			hosts[0].changeLinks(func(l *simnet.Link) { l.Delay = oneWay })
			for range grayTime / time.Second {
				time.Sleep(time.Second)
				if err := w.onlyUnready(nil); err != nil {
					t.Fatalf("%s each way: %v", oneWay, err)
				}
			}
			if stays := oneWay < 100*time.Millisecond; hosts[0].leads(b) != stays {
				t.Errorf("%s each way: the leader should stay: %t", oneWay, stays)
			}
		})
	}
}

func TestHandoverPrefersANearServer(t *testing.T) {
	for far := 1; far <= 2; far++ {
		loaded(t, func(t *testing.T, w *world, b *bucket, hosts []*host) {
			hosts[far].changeLinks(func(l *simnet.Link) { l.Delay = 40 * time.Millisecond })
			time.Sleep(5 * time.Second)
			hosts[0].delaySyncs(time.Hour)
			time.Sleep(6 * time.Second)
			if near := hosts[3-far]; !near.leads(b) {
				t.Errorf("%s does not lead", near.name)
			}
		})
	}
}

func TestLoadedLeaderLeavesBadLinks(t *testing.T) {
	for name, harm := range map[string]func(leader, other *host){
		"cut":   func(leader, other *host) { leader.cutTo(other); other.cutTo(leader) },
		"lossy": func(leader, _ *host) { leader.changeLinks(func(l *simnet.Link) { l.Loss = 0.2 }) },
		"lossy and narrow": func(leader, _ *host) {
			leader.changeLinks(func(l *simnet.Link) { l.Loss, l.Rate = 0.2, 1_250_000 })
		},
	} {
		loaded(t, func(t *testing.T, w *world, b *bucket, hosts []*host) {
			began := time.Now()
			harm(hosts[0], hosts[1])
			w.within(grayTime, name+": another server leads", func() error {
				if !hosts[1].leads(b) && !hosts[2].leads(b) {
					return errUnknown
				}
				return nil
			})
			t.Logf("%s: the leader moved after %s", name, time.Since(began))
		})
	}
}
