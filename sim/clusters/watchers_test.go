package clusters

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"sync"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
)

// watchedBucket creates a bucket with history 1 and three replicas, or returns nil.
func (w *world) watchedBucket(engine string) *bucket {
	b := &bucket{Bucket: kv.Bucket{Name: "b", Engine: engine, History: 1, Replicas: 3, MaxValueBytes: -1, MaxBytes: -1}}
	b.history = &history{bucket: b.Name, keep: 1, clocks: true}
	if !w.within(healTime, "create the bucket", func() error {
		_, err := w.hosts[0].call("STREAM.CREATE."+kv.StreamName(b.Name), b.StreamConfig())
		return err
	}) {
		return nil
	}
	time.Sleep(2 * time.Second)
	return b
}

// Push and pull watchers at every server, with and without a replica, receive every revision of two contended keys
// while the leader is killed or shut down again and again. No client has to wait for missed heartbeats.
func TestWatchersMissNothingAcrossFailovers(t *testing.T) {
	for seed, engine := range []string{"file", "rocksdb", "memory"} {
		script(t, uint64(seed+1), 5, func(t *testing.T, w *world) {
			for _, h := range w.hosts { // A replica that needs a snapshot makes its watchers skip.
				h.shutdown()
				h.logKept, h.room = 0, 0
				h.start()
			}
			b := w.watchedBucket(engine)
			if b == nil {
				return
			}
			defer w.watching.Wait()
			defer w.done.Store(true)
			var watchers []*watcher
			for i := range 2 * len(w.hosts) {
				v := &watcher{w: w, home: w.hosts[i/2], b: b, h: b.history, name: fmt.Sprint("watcher", i), pulls: i%2 == 1, roams: true}
				watchers = append(watchers, v)
				w.watching.Go(v.run)
			}
			time.Sleep(time.Second)
			var writers sync.WaitGroup
			for i, h := range w.hosts {
				c := &client{w: w, home: h, name: fmt.Sprint("c", i), size: 16, random: rand.New(rand.NewPCG(w.seed, uint64(i)))}
				writers.Go(func() {
					for !w.resting.Load() {
						c.write(b, &op{key: fmt.Sprint("k", c.random.IntN(2)), expect: -1})
						time.Sleep(200 * time.Millisecond)
					}
				})
			}
			for round := range 4 {
				time.Sleep(6 * time.Second)
				if h := w.leader(b); h != nil {
					[]func(){h.kill, h.shutdown}[round%2]()
					time.Sleep(3 * time.Second)
					h.start()
				}
			}
			w.resting.Store(true)
			writers.Wait()
			b.history.watchers = watchers
			last := b.history.known()
			w.caughtUp(b, last)
			if _, err := b.history.judge(0); err != nil {
				t.Error(err)
			}
			b.history.mu.Lock()
			defer b.history.mu.Unlock()
			for _, v := range watchers {
				if uint64(len(v.seen)) != v.last || len(v.gaps) > 0 || v.alarms.Load() > 0 || last < 100 {
					t.Errorf("%s: %s (pull: %v) received %d of %d revisions, with %d skips and %d errors\n%s",
						engine, v.name, v.pulls, len(v.seen), v.last, len(v.gaps), v.alarms.Load(), w.lastSteps())
				}
			}
		})
	}
}

// Each server delivers to its own clients, and the default limit is not shared between servers.
func TestWatchersStayOnTheirServer(t *testing.T) {
	script(t, 1, 3, func(t *testing.T, w *world) {
		b := w.watchedBucket("file")
		if b == nil {
			return
		}
		for _, h := range w.hosts {
			inbox, stop := h.now().subscribe(func(*broker.Msg) {})
			defer stop()
			v := &watcher{w: w, home: h, b: b, h: b.history}
			for i := range 1100 {
				if !v.create(&subscription{name: fmt.Sprint(h.name, "-", i), inbox: inbox}) {
					t.Fatalf("watcher %d of %s is refused:\n%s", i+1, h.name, w.lastSteps())
				}
			}
			m, err := h.call("CONSUMER.INFO."+kv.StreamName(b.Name)+"."+h.name+"-0", nil)
			if err != nil || !bytes.Contains(m.data, []byte(`"leader":"`+h.name+`"`)) {
				t.Errorf("a watcher of %s is delivered to by another server: %+v, %v", h.name, m, err)
			}
		}
		m, err := w.hosts[0].call("STREAM.INFO."+kv.StreamName(b.Name), nil)
		if err != nil || !bytes.Contains(m.data, []byte(`"consumer_count":3300`)) {
			t.Errorf("the stream's info does not count all watchers: %+v, %v", m, err)
		}
	})
}
