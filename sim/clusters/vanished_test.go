package clusters

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/replica"
)

// createEverywhere creates a bucket with a replica on every server.
func (w *world) createEverywhere(name string, metadata map[string]string) *bucket {
	b := &bucket{Bucket: kv.Bucket{Name: name, History: 1, Replicas: len(w.hosts), MaxValueBytes: -1, MaxBytes: -1, Metadata: metadata}}
	w.within(healTime, "create "+name, func() error {
		_, err := w.hosts[0].call("STREAM.CREATE."+kv.StreamName(name), b.StreamConfig())
		return err
	})
	return b
}

// awaitLeader returns the index of a bucket's leader, or -1 after a failure.
func (w *world) awaitLeader(b *bucket) (i int) {
	w.within(healTime, "a leader of "+b.Name, func() error {
		if i = slices.Index(w.hosts, w.leader(b)); i < 0 {
			return errUnknown
		}
		return nil
	})
	return i
}

// untilPut sends a put every 20 ms, and returns the time until the first is acknowledged.
func (h *host) untilPut(b *bucket) time.Duration {
	var puts sync.WaitGroup
	var first sync.Once
	var took time.Duration
	done := make(chan struct{})
	for began := time.Now(); time.Since(began) < healTime; {
		puts.Go(func() {
			if m, err := h.request(kv.Subject(b.Name, "k"), "", nil); err == nil {
				if _, err := m.result(); err == nil {
					first.Do(func() { took = time.Since(began); close(done) })
				}
			}
		})
		select {
		case <-done:
			h.w.watching.Go(puts.Wait)
			return took
		case <-time.After(20 * time.Millisecond):
		}
	}
	puts.Wait()
	return healTime
}

func TestVanishedHostPausesPutsBriefly(t *testing.T) {
	for _, n := range []int{3, 5} {
		script(t, 1, n, func(t *testing.T, w *world) {
			defer w.watching.Wait()
			a, b := &actor{w: w, random: w.randomOf("vanishing")}, w.createEverywhere("b", nil)
			for _, idle := range []time.Duration{0, 8 * time.Second} {
				var pauses []time.Duration
				for range 5 {
					time.Sleep(3*time.Second + time.Duration(a.random.Int64N(int64(time.Second))))
					w.hosts[0].untilPut(b)
					time.Sleep(idle)
					i := w.awaitLeader(b)
					if i < 0 {
						return
					}
					other := w.hosts[(i+1+a.random.IntN(n-1))%n]
					if st, _ := other.stream(b).ReplicaStatus(); st.Quiesced != (idle > 0) {
						t.Errorf("after %s without writes, the replica is quiesced: %t", idle, st.Quiesced)
					}
					a.part([]int{i})
					pauses = append(pauses, other.untilPut(b).Round(time.Millisecond))
					a.join([]int{i})
				}
				slices.Sort(pauses)
				t.Logf("%d replicas, idle for %s: %v", n, idle, pauses)
				if pauses[2] > 1400*time.Millisecond || pauses[4] > 1600*time.Millisecond {
					t.Error("want a median of at most 1.4 s, and at most 1.6 s")
				}
			}
		})
	}
}

// Leaders fall silent for 0.8 to 2 s and return, while clients use read leases, leases, locks and sessions.
func TestSilentLeaderBreaksNoPromise(t *testing.T) {
	defer func(faults, reads string) { *only, *readMode = faults, reads }(*only, *readMode)
	*only, *readMode, actors["silences"] = "silences queues", api.ReadsLease, (*actor).silences
	defer delete(actors, "silences")
	runs := uint64(6)
	if testing.Short() {
		runs = 1
	}
	for seed := range runs {
		script(t, 1+seed, 3+2*int(seed/3), func(t *testing.T, w *world) {
			w.load()
			w.heal()
			w.judge()
			w.done.Store(true)
			w.watching.Wait()
			if w.wrong != nil {
				t.Logf("seed %d:\n%s", w.seed, w.lastSteps())
			}
		})
	}
}

// silences cuts off or pauses the leader of one bucket after another.
func (a *actor) silences() {
	w, locks := a.w, a.contend()
	if locks == nil {
		return
	}
	members := w.createEverywhere("members", map[string]string{api.MetadataEphemeral: ">", api.MetadataSessionTTL: "3s"})
	var sessions []*broker.Client
	for _, h := range w.hosts {
		sessions = append(sessions, h.register(members))
	}
	targets := []*bucket{locks.bucket, members, {Bucket: kv.Bucket{Name: "queues"}}, w.buckets[0]}
	for round := 0; time.Now().Before(a.end) || round < len(targets); round++ {
		time.Sleep(1500 * time.Millisecond)
		i := w.awaitLeader(targets[round%len(targets)])
		if i < 0 {
			break
		}
		silence, pause := 800*time.Millisecond+time.Duration(a.random.Int64N(int64(1200*time.Millisecond))), a.random.IntN(2) == 0
		w.note("%s is silent for %s; paused: %t", w.hosts[i].name, silence, pause)
		if pause { // Its clients and timers keep running, and act on what its replicas last knew.
			w.hosts[i].open().cluster.EachShard(func(s *replica.Shard) { s.Call(func() { time.Sleep(silence) }) })
		}
		a.part([]int{i})
		time.Sleep(silence)
		a.join([]int{i})
	}
	sessions[0].Close()
	w.within(healTime, "only the session of the closed connection ends", func() error {
		stored, _, err := w.hosts[0].read(members)
		for i, h := range w.hosts {
			if revisions := stored[h.name]; (len(revisions) == 1 && revisions[0].op == "") != (i > 0) {
				err = errors.Join(err, fmt.Errorf("the key of %s has %v", h.name, revisions))
			}
		}
		return err
	})
	for _, conn := range sessions[1:] {
		conn.Close()
	}
}

// register opens a client connection, and writes an ephemeral key that is named after the server.
func (h *host) register(b *bucket) *broker.Client {
	account := h.open().account
	conn := account.Broker().NewClient(1<<32, nil, 0) // It has no subscription, so it is never written to.
	conn.Bind(account, broker.Identity{}, broker.Traits{Name: h.name, Headers: true})
	h.w.within(healTime, "register "+h.name, func() error {
		var out broker.Batch
		conn.Publish(&out, nil, []byte(kv.Subject(b.Name, h.name)), nil, []byte("NATS/1.0\r\nSim-Write: "+h.name+"\r\n\r\n"), fill(h.name, 1))
		out.Flush()
		time.Sleep(100 * time.Millisecond)
		stored, _, err := h.read(b)
		if err == nil && len(stored[h.name]) == 0 {
			err = errUnknown
		}
		return err
	})
	return conn
}
