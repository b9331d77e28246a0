package main

import (
	"cmp"
	"context"
	"flag"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	reference "github.com/cleatkv/cleat/test/process"
)

var (
	adoptSeed    = flag.Uint64("adopt-seed", 1, "TestAdoptKilled: the first seed")
	adoptSeeds   = flag.Uint64("adopt-seeds", 0, "TestAdoptKilled: how many seeds, each a way there and back (default 3, or 1 with -short)")
	adoptServers = flag.Int("adopt-servers", 1, "TestAdoptKilled: how many servers there are on either side")
)

// TestAdoptKilled repeatedly migrates a bucket and a work queue under load from nats-server to cleat and back. At a
// request that the seed selects, it kills the command, the old server or the new one, and then reruns the command. No
// acknowledged write may be lost, and both sides must be equal whenever the clients move.
func TestAdoptKilled(t *testing.T) {
	k := newKilling(t, *adoptServers)
	ctx := t.Context()
	if _, err := k.from.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B", History: 3, Replicas: *adoptServers}); err != nil {
		t.Fatal(err)
	}
	queue, err := k.from.CreateStream(ctx, jetstream.StreamConfig{Name: "W", Subjects: []string{"w"}, Retention: jetstream.WorkQueuePolicy, Replicas: *adoptServers})
	if err != nil {
		t.Fatal(err)
	}
	if _, err := queue.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "worker", AckPolicy: jetstream.AckExplicitPolicy, AckWait: 2 * time.Second}); err != nil {
		t.Fatal(err)
	}
	k.tap(k.from)
	k.tap(k.to)
	writers, work := startLoad(t, k.from, 4), startWork(k.from)
	t.Cleanup(work.end)
	move := func(from, to jetstream.JetStream) {
		t.Helper()
		if diff := differing(dumpStream(t, from, "KV_B", false), dumpStream(t, to, "KV_B", false)); diff != "" {
			t.Fatalf("KV_B was (-) and is (+)\n%s", diff)
		}
		// The worker may still acknowledge its current messages on the side that it is leaving; those are redelivered.
		_, was, _ := strings.Cut(dumpStream(t, from, "W", false), "\n")
		if lost := onlyIn(was, dumpStream(t, to, "W", false)); len(lost) > 0 {
			t.Fatalf("W lacks\n%s", strings.Join(lost, ""))
		}
		writers.js.Store(&to)
		work.js.Store(&to)
		writers.await(200)
	}
	seeds := cmp.Or(*adoptSeeds, effort.Pick[uint64](1, 3))
	for seed := *adoptSeed; seed < *adoptSeed+seeds; seed++ {
		k.random = rand.New(rand.NewPCG(seed, 0))
		t.Logf("seed %d", seed)
		writers.await(200)
		k.run("follow", "--once")
		writers.await(200)
		k.run("switch", "--force")
		move(k.from, k.to)
		k.run("back", "--force")
		move(k.to, k.from)
		for _, name := range []string{"KV_B", "W"} {
			if err := k.to.DeleteStream(ctx, name); err != nil {
				t.Fatal(err)
			}
		}
	}
	if lost := writers.lost(k.from); len(lost) > 0 {
		t.Errorf("of %d writes, lost: %s", writers.n, strings.Join(lost, ", "))
	}
	work.finish(t)
	t.Logf("%d writes and %d messages of the queue acknowledged, %d kills", writers.n, len(work.queued), k.kills)
}

// differing returns the first lines that appear in only one of two dumps.
func differing(a, b string) string {
	var diff strings.Builder
	for sign, lines := range map[string][]string{"-": onlyIn(a, b), "+": onlyIn(b, a)} {
		for _, line := range lines[:min(len(lines), 10)] {
			diff.WriteString(sign + line)
		}
	}
	return diff.String()
}

// onlyIn returns the lines of a that b lacks, ignoring the lines for missing sequences.
func onlyIn(a, b string) (lines []string) {
	others := make(map[string]bool)
	for line := range strings.Lines(b) {
		others[line] = true
	}
	for line := range strings.Lines(a) {
		if !others[line] && !strings.HasSuffix(line, " true\n") {
			lines = append(lines, line)
		}
	}
	return lines
}

func referenceCommand(t *testing.T) []string {
	if path := os.Getenv("CLEAT_REFERENCE"); path != "" {
		return []string{path}
	}
	command, err := reference.Reference()
	if err != nil {
		t.Fatal(err)
	}
	return command
}

// killing holds the two sides of a migration and the command, any of which the test may kill.
type killing struct {
	t        *testing.T
	old, new side
	from, to jetstream.JetStream
	random   *rand.Rand
	kills    int

	mu   sync.Mutex
	left int // requests until the next kill; 0 for none
	due  chan bool
}

// side is one server, or a cluster.
type side []*reference.Server

func (s side) URL() string {
	var urls []string
	for _, server := range s {
		urls = append(urls, server.URL())
	}
	return strings.Join(urls, ",")
}

func newKilling(t *testing.T, servers int) *killing {
	t.Helper()
	k := &killing{t: t, old: openSide(t, servers, referenceCommand(t)), new: openSide(t, servers, []string{"cleat", "server"})}
	k.from, k.to = k.connect(k.old), k.connect(k.new)
	return k
}

func openSide(t *testing.T, servers int, command []string) (s side) {
	t.Helper()
	var err error
	if servers > 1 {
		s, err = reference.OpenCluster(t.TempDir(), servers, "", command)
	} else {
		var one *reference.Server
		if one, err = reference.OpenCommand(t.TempDir(), "", command); err == nil {
			s = side{one}
		}
	}
	t.Cleanup(func() {
		for _, server := range s {
			if t.Failed() {
				t.Logf("the last lines of %s:\n%s", command[0], server.LogTail(30))
			}
			_ = server.Close()
		}
	})
	if err != nil {
		t.Fatal(err)
	}
	return s
}

// connect returns a client that reconnects after a restart and buffers nothing meanwhile.
func (k *killing) connect(s side) jetstream.JetStream {
	k.t.Helper()
	nc, err := nats.Connect(s.URL(), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond), nats.ReconnectJitter(0, 0), nats.ReconnectBufSize(-1))
	if err != nil {
		k.t.Fatal(err)
	}
	k.t.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	if err != nil {
		k.t.Fatal(err)
	}
	return js
}

// tap counts the API requests to a server, except those for single messages.
func (k *killing) tap(js jetstream.JetStream) {
	for _, subject := range []string{"$JS.API.STREAM.*.*", "$JS.API.CONSUMER.LIST.*", "$JS.API.CONSUMER.PAUSE.>", "$JS.SNAPSHOT.>", "cleat_adopt.>"} {
		_, err := js.Conn().Subscribe(subject, func(*nats.Msg) {
			k.mu.Lock()
			defer k.mu.Unlock()
			if k.left == 0 {
				return
			}
			k.left--
			if k.left == 0 {
				close(k.due)
			}
		})
		if err != nil {
			k.t.Fatal(err)
		}
	}
}

// arm returns a channel that is closed at a future request.
func (k *killing) arm() chan bool {
	k.mu.Lock()
	defer k.mu.Unlock()
	k.left, k.due = 1+k.random.IntN(40), make(chan bool)
	return k.due
}

// run repeats a command until it succeeds. The first two attempts are interrupted by a kill.
func (k *killing) run(sub string, args ...string) {
	k.t.Helper()
	for try := range 8 {
		cmd := adoptCLI(k.t, sub, k.old.URL(), k.new.URL(), args...)
		var out strings.Builder
		cmd.Stdout, cmd.Stderr = &out, &out
		due := make(chan bool)
		if try < 2 {
			due = k.arm()
		}
		if err := cmd.Start(); err != nil {
			k.t.Fatal(err)
		}
		ended := make(chan error, 1)
		go func() { ended <- cmd.Wait() }()
		var err error
		select {
		case err = <-ended:
		case <-due:
			k.kill(cmd)
			err = <-ended
		}
		k.t.Logf("%s: %v\n%s", sub, err, out.String())
		// A kill may come after the last step of the rollback, which leaves nothing for the next attempt.
		if err == nil || sub == "back" && try > 0 && strings.Contains(out.String(), "nothing to roll back") {
			return
		}
	}
	for _, name := range []string{"KV_B", "W"} {
		k.t.Logf("%s has on the old side (-) and on the new one (+)\n%s", name, differing(dumpStream(k.t, k.from, name, true), dumpStream(k.t, k.to, name, true)))
	}
	k.t.Fatalf("%s does not come to an end", sub)
}

func (k *killing) kill(cmd *exec.Cmd) {
	k.kills++
	victim := k.random.IntN(3)
	k.t.Logf("killed: %s", []string{"the command", "the old server", "the new server"}[victim])
	if victim == 0 {
		_ = cmd.Process.Kill()
		return
	}
	servers := []side{k.old, k.new}[victim-1]
	s := servers[k.random.IntN(len(servers))]
	s.Kill()
	for again := true; again; again = repaired(k.t, s) {
		if err := s.Start(); err != nil {
			k.t.Fatal(err)
		}
	}
	k.reconnected()
}

// reconnected waits until the test's own clients are back after a restart.
func (k *killing) reconnected() {
	k.t.Helper()
	for deadline := time.Now().Add(startTimeout); k.from.Conn().Flush() != nil || k.to.Conn().Flush() != nil; time.Sleep(5 * time.Millisecond) {
		if time.Now().After(deadline) {
			k.t.Fatal("a client does not reconnect")
		}
	}
}

var unequalSums = regexp.MustCompile(`Stream metafile "([^"]+)/meta.inf": checksums do not match "\w+" vs "(\w+)"`)

// repaired applies the guide's repair for a nats-server that was killed between writing a stream's two metadata files,
// and then stops that server.
func repaired(t *testing.T, s *reference.Server) (any bool) {
	log := s.LogTail(200)
	log = log[max(0, strings.LastIndex(log, "Starting nats-server")):]
	for _, found := range unequalSums.FindAllStringSubmatch(log, -1) {
		path := filepath.Join(found[1], "meta.sum")
		if !any {
			s.Kill()
		}
		any = true
		t.Logf("repaired: %s", path)
		if err := os.WriteFile(path, []byte(found[2]), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	return any
}

// work is a work queue with one producer and one consumer.
type work struct {
	js    atomic.Pointer[jetstream.JetStream]
	group sync.WaitGroup
	stop  context.CancelFunc

	mu     sync.Mutex
	queued map[string]bool // acknowledged to the producer
	done   map[string]bool // delivered to the consumer
}

func startWork(js jetstream.JetStream) *work {
	w := &work{queued: make(map[string]bool), done: make(map[string]bool)}
	w.js.Store(&js)
	var ctx context.Context
	ctx, w.stop = context.WithCancel(context.Background())
	w.group.Go(func() {
		for n := 0; ctx.Err() == nil; n++ {
			id := fmt.Sprint(n)
			if _, err := (*w.js.Load()).Publish(ctx, "w", []byte(id), jetstream.WithRetryAttempts(0)); err == nil {
				w.mu.Lock()
				w.queued[id] = true
				w.mu.Unlock()
			}
			time.Sleep(5 * time.Millisecond)
		}
	})
	w.group.Go(func() {
		for ctx.Err() == nil {
			w.take(ctx, 20, 100*time.Millisecond)
		}
	})
	return w
}

// take consumes part of the queue and returns the number of messages.
func (w *work) take(ctx context.Context, most int, wait time.Duration) (n int) {
	ctx, stop := context.WithTimeout(ctx, time.Second)
	defer stop()
	c, err := (*w.js.Load()).Consumer(ctx, "W", "worker")
	if err != nil {
		time.Sleep(wait)
		return 0
	}
	batch, err := c.Fetch(most, jetstream.FetchMaxWait(wait))
	if err != nil {
		time.Sleep(wait)
		return 0
	}
	for m := range batch.Messages() {
		n++
		w.mu.Lock()
		w.done[string(m.Data())] = true
		w.mu.Unlock()
		_ = m.DoubleAck(ctx) // On failure it is redelivered.
	}
	return n
}

func (w *work) end() { w.stop(); w.group.Wait() }

// finish drains the queue and reports the messages that were never delivered.
func (w *work) finish(t *testing.T) {
	t.Helper()
	w.end()
	last := time.Now() // of the last delivery; a killed client's messages are redelivered after two seconds
	for id := range w.queued {
		for !w.done[id] && time.Since(last) < startTimeout {
			if w.take(t.Context(), 100, time.Second) > 0 {
				last = time.Now()
			}
		}
		if !w.done[id] {
			t.Errorf("message %s of the queue was lost", id)
		}
	}
}
