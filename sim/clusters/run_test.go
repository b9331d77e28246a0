package clusters

import (
	"bytes"
	"flag"
	"fmt"
	"log/slog"
	"maps"
	"math/rand/v2"
	"os"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/cryptotest"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/sim/simnet"
	"github.com/cleatkv/cleat/test/effort"
)

var (
	seedFlag = flag.Uint64("seed", 0, "run this seed only")
	first    = flag.Uint64("first", 101, "the first seed")
	seeds    = flag.Uint64("seeds", 24, "how many seeds to run")
	enough   = flag.Duration("for", 0, "run seeds until so much time has passed, instead of so many")
	servers  = flag.Int("servers", 0, "how many servers a cluster has; 0: three, five or seven, as the seed says")
	span     = flag.Duration("span", 20*time.Second, "for how long there are faults, in the time of the servers")
	only     = flag.String("faults", "", "only these kinds of faults, in one word each; see actors")
	distance = flag.Duration("delay", -1, "the longest one-way delay of a healthy link; negative: up to 50 ms in one seed of four")
	trace    = flag.Bool("steps", false, "print what happens, and the logs of the servers")
)

// healTime is how long it may take after the last fault until every bucket answers at every server.
const healTime = 30 * time.Second

// failed are seeds that found something once. What they do changes with what there is to do, so they are worth most soon
// after.
var failed = []uint64{
	1, 7, 8, // a server that was to get a replica was gone for good, and the plan waited for it
	9,       // the database of all rocksdb buckets did not open any more
	70070,   // a message was handed out after its acknowledgement was confirmed
	109,     // a server took the answer to a command of before it was started again for that to another one
	710024,  // states for servers that had lost their disks kept others from getting theirs
	820055,  // a server that was killed right after it had removed a replica began it again, and voted twice
	900051,  // a leader whose clock was ahead left deliveries behind that were not due again for long
	910075,  // a plan wanted a replica back whose server was removed
	930287,  // a deletion did not wait for servers that were out of reach
	1000053, // a server that had lost all segments of its log began a new one, and voted twice
	1000063, // a bucket in memory with one replica lost and one on a removed server never answered again
	1100106, // a removal that was replayed after a restart took the log of a later replica
	1000510, // a bucket in memory lost two of three voters during a move, and stayed stopped
	1000875, // the simulator asked a server for its meta state while it was rejoining
	2001635, // the judge missed a value that expired during its last read
	3000145, // the late request to join of a server that had lost its disk displaced its successor
	7000231, // a plan waited for a free server, and the only one had a replica that the plan was to remove
}

func TestFailedSeeds(t *testing.T) {
	effort.Long(t)
	for _, s := range failed {
		simulate(t, s)
	}
}

// TestSeeds runs clusters from seeds and judges them.
func TestSeeds(t *testing.T) {
	if *seedFlag != 0 {
		*first, *seeds, *enough = *seedFlag, 1, 0
	}
	began, simulated, n := time.Now(), time.Duration(0), uint64(0)
	next := func() (seed uint64, ok bool) {
		if ok = n < *seeds && *enough == 0 || time.Since(began) < *enough; ok {
			n++
		}
		return *first + n - 1, ok
	}
	if repeats && !apart() {
		simulated = simulateApart(t, next)
	} else {
		for seed, ok := next(); ok; seed, ok = next() {
			simulated += simulate(t, seed)
		}
	}
	if *seedFlag == 0 {
		t.Logf("%d seeds, %s simulated, %.0f times as fast as the time", n, simulated.Round(time.Second), simulated.Seconds()/time.Since(began).Seconds())
	}
}

// simulate runs one cluster, and tells how much time passed for its servers.
func simulate(t *testing.T, seed uint64) (passed time.Duration) {
	t.Helper()
	var w *world
	cryptotest.SetGlobalRandom(t, seed)
	_, _ = time.Now().Zone() // It is read from a file, and a call to the system changes what runs next.
	synctest.Test(t, func(*testing.T) {
		seedRuntime(seed)
		w = newWorld(seed, *servers)
		w.sweepSpeedup = sweepSpeedupOf(seed)
		w.spread()
		w.run()
		passed = time.Since(w.begun)
	})
	if *trace {
		fmt.Fprintln(os.Stderr, strings.Join(w.steps, "\n"))
	}
	t.Logf("seed %d: %d servers, %s, %d operations, %d answered", seed, len(w.hosts), passed.Round(time.Second), w.asked.Load(), w.answered.Load())
	if w.wrong != nil {
		t.Errorf("%s\nreplay: make sim RUN='-seed %d -servers %d -span %s -faults %q -delay %s -reads %q'\nlast steps:\n%s",
			w.wrong, seed, *servers, *span, *only, *distance, *readMode, w.lastSteps())
	}
	return passed
}

// script runs a fixed scenario, without random faults, on a new cluster of n servers.
func script(t *testing.T, seed uint64, n int, scenario func(*testing.T, *world)) {
	cryptotest.SetGlobalRandom(t, seed)
	synctest.Test(t, func(t *testing.T) {
		w := newWorld(seed, n)
		defer w.end()
		if *only == "operator" {
			w.configureForOperator()
		}
		for _, h := range w.hosts {
			h.start()
		}
		if w.form() {
			scenario(t, w)
		}
		if w.wrong != nil {
			t.Errorf("%s\nlast steps:\n%s", w.wrong, w.lastSteps())
		}
	})
}

// world is one run.
type world struct {
	seed  uint64
	begun time.Time
	wire  *simnet.Network
	hosts []*host
	names nameServer // see operator_test.go
	level slog.LevelVar
	onLog atomic.Pointer[func(line []byte)] // if set, it sees what the servers log
	lives atomic.Int64

	sweepSpeedup int // see secrets_test.go

	unlucky         atomic.Pointer[host] // see disks_test.go
	bulkWrites      atomic.Bool          // fillRepeatedly is running
	buckets         []*bucket
	asked, answered atomic.Int64
	resting         atomic.Bool // clients stop
	done            atomic.Bool // watchers, too
	watching        sync.WaitGroup
	watchers        sync.Map // *watcher by name

	mu     sync.Mutex
	random *rand.Rand
	steps  []string // the last ones
	wrong  error    // the first rule that was broken
}

func newWorld(seed uint64, n int) *world {
	w := &world{seed: seed, begun: time.Now(), wire: simnet.New(seed), random: rand.New(rand.NewPCG(seed, 2))}
	w.level.Set(slog.LevelWarn)
	if *trace {
		w.level.Set(slog.LevelDebug)
	}
	if n == 0 {
		n = []int{3, 3, 5}[w.random.IntN(3)] // Five cost twice as much.
		if seed%8 == 4 {
			n = len(zones)
		}
	}
	for i := range n {
		w.hosts = append(w.hosts, w.newHost(i+1, w.routes(i+1, n)))
	}
	w.assignZones()
	return w
}

// spread places the servers of some runs in different zones or regions, where replicas pipeline their rounds.
func (w *world) spread() {
	limit := *distance
	if limit < 0 && w.seed%4 == 2 {
		limit = []time.Duration{3, 15, 50}[w.seed/4%3] * time.Millisecond
	}
	if limit > 0 {
		w.note("links delay by up to %s", limit)
		w.wire.Spread(limit)
	}
}

// routes are those of one server of n: the others in any order, with or without itself.
func (w *world) routes(self, n int) (routes []string) {
	random := w.randomOf(fmt.Sprint("routes", self))
	for _, i := range random.Perm(n) {
		if i+1 != self || random.IntN(2) == 0 {
			routes = append(routes, "nats://"+hostAddress(i+1)+":6222")
		}
	}
	return routes
}

// draw gives a number that follows from the seed.
func (w *world) draw() uint64 {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.random.Uint64()
}

// stepsKept is how much of what happened is told with a failure.
const stepsKept = 40

// note notes a step.
func (w *world) note(format string, args ...any) {
	line := fmt.Sprintf("%9.4f %s", time.Since(w.begun).Seconds(), fmt.Sprintf(format, args...))
	w.mu.Lock()
	defer w.mu.Unlock()
	if len(w.steps) >= 2*stepsKept && !*trace { // A trace is written in the end: to write is to call the system, which changes what runs next.
		w.steps = slices.Delete(w.steps, 0, stepsKept)
	}
	w.steps = append(w.steps, line)
}

func (w *world) lastSteps() string {
	w.mu.Lock()
	defer w.mu.Unlock()
	return strings.Join(w.steps[max(0, len(w.steps)-stepsKept):], "\n")
}

// violated notes that a rule was broken.
func (w *world) violated(err error) {
	w.mu.Lock()
	defer w.mu.Unlock()
	if w.wrong == nil {
		w.wrong = err
	}
}

func (w *world) over() bool {
	w.mu.Lock()
	defer w.mu.Unlock()
	return w.wrong != nil
}

// run is a run from the first start to the verdict.
func (w *world) run() {
	if w.operated() {
		w.configureForOperator()
	}
	for _, h := range w.hosts {
		h.start()
	}
	if w.form() {
		w.load()
		w.heal()
		w.judge()
	}
	w.done.Store(true)
	w.watching.Wait()
	w.survive()
	w.end()
}

// end kills all servers and waits for their goroutines.
func (w *world) end() {
	for _, h := range w.hosts {
		h.kill()
	}
	for _, h := range w.hosts {
		h.ends.Wait()
	}
}

// form waits until the servers are a cluster.
func (w *world) form() bool {
	return w.within(healTime, "the cluster forms", func() error {
		for _, h := range w.hosts {
			p := h.open()
			if p == nil {
				return fmt.Errorf("%s is down", h.name)
			}
			select {
			case <-p.cluster.Formed():
			default:
				return fmt.Errorf("%s belongs to no cluster", h.name)
			}
		}
		return nil
	})
}

// within repeats something until it succeeds. If it does not in time, a rule is broken.
func (w *world) within(limit time.Duration, what string, try func() error) bool {
	for end := time.Now().Add(limit); ; time.Sleep(50 * time.Millisecond) {
		err := try()
		if err == nil || w.over() {
			return err == nil
		}
		if time.Now().After(end) {
			w.violated(fmt.Errorf("not within %s: %s: %w", limit, what, err))
			return false
		}
	}
}

// sorted lists the names in a map.
func sorted[V any](m map[string]V) []string { return slices.Sorted(maps.Keys(m)) }

// prefixed puts what a server logs among the steps, while it lives.
type prefixed struct{ l *life }

func (p *prefixed) Write(b []byte) (int, error) {
	line := bytes.TrimSpace(b)
	if _, rest, ok := bytes.Cut(line, []byte("level=")); ok {
		line = rest
	}
	if bytes.HasPrefix(line, []byte("ERROR")) {
		p.l.complains(line)
	}
	if !p.l.over.Load() {
		p.l.host.w.note("%s: %s", p.l.host.name, line)
		if observe := p.l.host.w.onLog.Load(); observe != nil {
			(*observe)(line)
		}
	}
	return len(b), nil
}
