package leaves

import (
	"flag"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/sim/simnet"
)

var (
	firstSeed = flag.Uint64("first", 1, "the first seed")
	seeds     = flag.Uint64("seeds", 1, "the number of seeds to run")
	faults    = flag.Int("faults", 8, "the number of faults per seed")
	showLogs  = flag.Bool("logs", false, "print the servers' logs")
)

// recoveryTime bounds how long writes may fail after the last fault. A silent link failure takes 20 s to detect.
const recoveryTime = 40 * time.Second

func TestHubAndEdge(t *testing.T) {
	for seed := *firstSeed; seed < *firstSeed+*seeds; seed++ {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			dir := t.TempDir()
			synctest.Test(t, func(t *testing.T) { newWorld(t, seed, dir).run() })
		})
	}
}

func (w *world) run() {
	rate := []int{256_000 / 8, 2_000_000 / 8}[w.random.IntN(2)]
	w.note("links: %d bytes/s", rate)
	for _, e := range w.edge.servers {
		delay := time.Duration(5+w.random.IntN(150)) * time.Millisecond // Unequal paths expose reordering.
		w.eachLink([]*server{e}, func(l *simnet.Link) { l.Rate, l.Delay, l.Jitter, l.Loss = rate, delay, delay/4, 0.005 })
	}
	defer w.startAll()()
	w.hub.createBuckets()
	w.edge.createBuckets()

	l := &load{current: make(map[*server]*writer)}
	w.awaitWrites(l)
	for range *faults {
		w.fault(l)
		l.run(w, w.upTo(3*time.Second))
	}
	w.note("the faults have ended")
	w.awaitWrites(l)
	time.Sleep(10 * time.Second) // Lets the writes that are still in flight arrive.
	w.hub.check(l)
	w.edge.check(l)
}

func (w *world) startAll() (stop func()) {
	for _, s := range w.servers() {
		s.start()
	}
	return func() {
		for _, s := range w.servers() {
			s.kill(false)
		}
		w.running.Wait()
		time.Sleep(time.Minute) // Lets the remaining timers fire before the bubble ends.
	}
}

// createBuckets creates the site's bucket, which keeps every revision, and a mirror of the other site's.
func (s *site) createBuckets() {
	var reply struct{}
	s.mustCall("STREAM.CREATE.KV_"+s.name, fmt.Sprintf(
		`{"name":"KV_%s","subjects":["$KV.%[1]s.>"],"num_replicas":3,"allow_atomic":true}`, s.name), &reply)
	s.mustCall("STREAM.CREATE.KV_copy", fmt.Sprintf(
		`{"name":"KV_copy","num_replicas":3,"mirror":{"name":"KV_%s","external":{"api":"$JS.%[1]s.API"}}}`, s.other.name), &reply)
}

func (w *world) upTo(d time.Duration) time.Duration { return time.Duration(w.random.Int64N(int64(d))) }

// fault injects one fault, keeps writing while it lasts, and repairs it.
func (w *world) fault(l *load) {
	edges := w.edge.servers
	if i := w.random.IntN(4); i < len(edges) {
		edges = edges[i : i+1]
	}
	switch w.random.IntN(4) {
	case 0, 1:
		for _, e := range edges {
			w.note("reset the leaf connection of %s", e.name)
			for _, h := range w.hub.servers {
				w.net.BreakAll(e.address, h.address)
			}
		}
	case 2:
		d := w.upTo(30 * time.Second)
		w.note("cut %d links, starting with %s, for %s", len(edges), edges[0].name, d)
		w.eachLink(edges, func(l *simnet.Link) { l.Cut = true })
		l.run(w, d)
		w.eachLink(edges, func(l *simnet.Link) { l.Cut = false })
	case 3:
		s, silent := w.servers()[w.random.IntN(6)], w.random.IntN(2) == 0
		w.note("kill %s (silent: %v)", s.name, silent)
		s.kill(silent)
		l.run(w, w.upTo(8*time.Second))
		s.start()
	}
}

// awaitWrites waits until a put and a transaction from every server are acknowledged.
func (w *world) awaitWrites(l *load) {
	w.await("writes from every server succeed", recoveryTime, func() bool {
		l.run(w, burstInterval)
		time.Sleep(2 * time.Second)
		return !slices.ContainsFunc(w.servers(), func(s *server) bool {
			c := l.current[s]
			return c == nil || c.process != s.ready() || !c.isAcked(c.sent) || !c.isAcked(c.sent-txnSize)
		})
	})
}

func (s *site) lastRevision(stream string) uint64 {
	var info struct {
		State struct {
			Last uint64 `json:"last_seq"`
		}
	}
	s.mustCall("STREAM.INFO."+stream, "", &info)
	return info.State.Last
}

// values returns all values of a stream, in order.
func (s *site) values(stream string) (all []string) {
	for seq := range s.lastRevision(stream) {
		var reply struct{ Message struct{ Data []byte } }
		s.mustCall("STREAM.MSG.GET."+stream, fmt.Sprintf(`{"seq":%d}`, seq+1), &reply)
		all = append(all, string(reply.Message.Data))
	}
	return all
}

// write is a parsed value; see writer.
type write struct {
	writer           string
	number, position int
}

// check verifies the site's bucket and its mirror.
func (s *site) check(l *load) {
	w := s.servers[0].w
	values := s.values("KV_" + s.name)
	stored := make([]write, len(values))
	last := make(map[string]int)
	for i, v := range values {
		x := &stored[i]
		if _, err := fmt.Sscan(v, &x.writer, &x.number, &x.position); err != nil {
			w.t.Fatalf("%s revision %d: %q: %v", s.name, i+1, v, err)
		}
		if x.number <= last[x.writer] {
			w.t.Fatalf("%s revision %d: write %d of %s is stored after its write %d", s.name, i+1, x.number, x.writer, last[x.writer])
		}
		last[x.writer] = x.number
	}
	for i, x := range stored {
		if x.position > 1 && (i == 0 || stored[i-1] != write{x.writer, x.number - 1, x.position - 1}) ||
			x.position > 0 && x.position < txnSize && (i+1 == len(stored) || stored[i+1] != write{x.writer, x.number + 1, x.position + 1}) {
			w.t.Fatalf("%s revision %d: %v belongs to an incomplete transaction", s.name, i+1, x)
		}
	}
	acked := 0
	for _, c := range l.all {
		if c.server.site == s {
			continue
		}
		c.mu.Lock()
		for n, revision := range c.acked {
			acked++
			if revision > uint64(len(stored)) || stored[revision-1].writer != c.name || stored[revision-1].number != n {
				w.t.Errorf("%s: write %d of %s was acknowledged as revision %d, which it is not", s.name, n, c.name, revision)
			}
		}
		c.mu.Unlock()
	}
	w.await("the mirror of "+s.name+" catches up", 3*time.Minute, func() bool { return s.other.lastRevision("KV_copy") >= uint64(len(values)) })
	if !slices.Equal(s.other.values("KV_copy"), values) {
		w.t.Errorf("the mirror of %s differs from its origin", s.name)
	}
	w.note("%s: %d writes stored, %d acknowledgements", s.name, len(stored), acked)
}
