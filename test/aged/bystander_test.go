//go:build unix

package aged

import (
	"context"
	"flag"
	"fmt"
	"os"
	"os/exec"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var (
	revisions = flag.Int("revisions", 300_000, "the revisions in the retention window")
	slowest   = flag.Duration("slowest", 500*time.Millisecond, "fail if a put takes longer")
	removals  = flag.Bool("removals", false, "measure only the compaction, the mass expiry and the shorter window")
)

// BenchmarkBystander reports the slowest put of clients that only write their own keys, during each kind of maintenance
// on an aged bucket with three replicas, and during bulk work on other buckets. Run it with -benchtime 1x.
func BenchmarkBystander(b *testing.B) {
	for _, engine := range []string{"file", "rocksdb"} {
		b.Run(engine, func(b *testing.B) {
			r := newRun(b, Bucket{Name: "aged", Engine: engine, Revisions: *revisions, Markers: min(300_000, *revisions*3/10), QuietKeys: 2000,
				RealData: true})
			r.measure("nothing", func() { time.Sleep(3 * time.Second) })
			if !*removals {
				r.measure("rolling restart", r.restart)
				r.measure("listing", r.list)
				r.measure("kv log", func() { r.cleat("kv", "log", r.Name, "--limit", "20"); r.cleat("kv", "log", r.Name) })
				r.measure("backup", func() { r.cleat("backup", "create", b.TempDir()) })
				r.measure("rollback", r.prepareRollback())
			}
			r.measure("compaction", r.compact)
			r.measure("mass expiry", r.prepareExpiry())
			r.measure("shorter window", r.shorten)
			if !*removals {
				r.measure("mirror, source", r.prepareCopies())
				r.measure("copied delete", r.deleteCopied)
				r.measure("mirrored purge", r.purgeMirrored)
				r.measure("locks", r.contend)
				r.measure("sweep", r.prepareSweep())
			}
			b.ReportMetric(0, "ns/op")
		})
	}
}

type run struct {
	Bucket
	b          *testing.B
	servers    []*process.Server
	js         jetstream.JetStream
	watchers   *Watchers
	bystanders []*bystander // one for each server
	aging      time.Duration
}

// bystander writes one key through one server.
type bystander struct {
	mu      sync.Mutex // held during a put, and while its server is down
	kv      jetstream.KeyValue
	conn    *nats.Conn
	slowest time.Duration
	puts    int
}

func (w *bystander) run(ctx context.Context, key string) {
	for ; ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		w.mu.Lock()
		began := time.Now()
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) { // The time includes retries.
			if _, err := w.kv.Put(ctx, key, value); err == nil {
				break
			}
		}
		w.slowest, w.puts = max(w.slowest, time.Since(began)), w.puts+1
		w.mu.Unlock()
	}
}

func newRun(b *testing.B, bucket Bucket) *run {
	b.Setenv("GOMAXPROCS", "2") // The servers then run all buckets on one shard.
	r := &run{Bucket: bucket, b: b}
	r.servers = process.NewCluster(b, 3, r.initDefaults())
	r.js = r.connect(0)
	r.cleat(r.Add()...)
	began := time.Now()
	var limit []string
	var err error
	r.await(func() error { limit, err = r.Age(r.js); return err })
	r.cleat(limit...)
	r.aging = time.Since(began)
	fmt.Printf("%s: %d revisions and %d markers, written in %.0f s\n", r.Engine, r.Revisions, r.Markers, r.aging.Seconds())
	r.awaitHealthy()
	r.watchers, err = r.Watch([]jetstream.JetStream{r.connect(0), r.connect(1), r.connect(2)}, 100)
	r.must(err)
	b.Cleanup(r.watchers.Stop)

	var running sync.WaitGroup
	ctx, cancel := context.WithCancel(context.Background())
	b.Cleanup(func() { cancel(); running.Wait() })
	running.Go(func() { r.KeepExpiring(ctx, r.js) })
	for i := range r.servers {
		js := r.connect(i, nats.IgnoreDiscoveredServers())
		w := &bystander{conn: js.Conn()}
		w.kv, err = js.KeyValue(ctx, r.Name)
		r.must(err)
		r.bystanders = append(r.bystanders, w)
		running.Go(func() { w.run(ctx, fmt.Sprint("bystander.", i)) })
	}
	return r
}

// initDefaults returns the bucket defaults of "cleat init".
func (r *run) initDefaults() string {
	block, err := process.BucketDefaults(r.b.TempDir())
	r.must(err)
	return block
}

func (r *run) must(err error) {
	r.b.Helper()
	if err != nil {
		r.b.Fatal(err)
	}
}

func (r *run) connect(server int, options ...nats.Option) jetstream.JetStream {
	nc, err := nats.Connect(r.servers[server].URL(), append(options, nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond),
		nats.Name("jürgen’s 端末"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
	r.must(err)
	r.b.Cleanup(nc.Close)
	js, err := jetstream.New(nc)
	r.must(err)
	return js
}

func (r *run) try(args ...string) error {
	command, err := process.Command()
	r.must(err)
	var stderr strings.Builder
	cmd := exec.Command(command[0], args...)
	cmd.Env = append(os.Environ(), "NATS_URL="+r.servers[0].URL(), "XDG_CONFIG_HOME="+r.servers[0].Dir)
	cmd.Stderr = &stderr
	if args[0] == "cluster" {
		cmd.Stdout = &stderr // It has the findings of a check.
	}
	if err := cmd.Run(); err != nil {
		return fmt.Errorf("cleat %s: %w\n%s", strings.Join(args, " "), err, &stderr)
	}
	return nil
}

func (r *run) cleat(args ...string) { r.must(r.try(args...)) }

func (r *run) await(done func() error) {
	r.b.Helper()
	r.must(wait.Poll(patience+3*r.aging, done))
}

func (r *run) awaitHealthy() {
	r.await(func() error { return r.try("cluster", "check") })
}

// take returns and resets the bystanders' figures, once the puts in progress have ended.
func (r *run) take() (slowest time.Duration, puts int) {
	for _, w := range r.bystanders {
		w.mu.Lock()
		slowest, puts = max(slowest, w.slowest), puts+w.puts
		w.slowest, w.puts = 0, 0
		w.mu.Unlock()
	}
	return slowest, puts
}

func (r *run) measure(name string, task func()) {
	r.take()
	began := time.Now()
	task()
	took := time.Since(began)
	time.Sleep(500 * time.Millisecond)
	worst, puts := r.take()
	fmt.Printf("  %-16s %6.1f s %6d puts, slowest %5d ms\n", name, took.Seconds(), puts, worst.Milliseconds())
	if worst > *slowest || puts == 0 {
		r.b.Errorf("%s: the slowest of %d puts took %v", name, puts, worst)
	}
}

// restart ends when every watcher has resumed.
func (r *run) restart() {
	for i, s := range r.servers {
		func() {
			w := r.bystanders[i]
			w.mu.Lock()
			defer w.mu.Unlock()
			r.must(s.Restart())
			r.awaitHealthy()
			r.await(w.conn.Flush)
		}()
	}
	r.cleat("kv", "put", r.Name, r.watchers.Probe, "changed")
	r.await(r.watchers.Probed)
}

// list uses both the range requests of the cleat command and the consumer of the official client.
func (r *run) list() {
	r.cleat("kv", "ls", r.Name)
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	kv, err := r.js.KeyValue(ctx, r.Name)
	r.must(err)
	keys, err := kv.Keys(ctx)
	r.must(err)
	if len(keys) < r.QuietKeys+busyKeys {
		r.b.Errorf("only %d keys are listed", len(keys))
	}
}

func (r *run) prepareRollback() func() {
	info, err := r.Info(r.js)
	r.must(err)
	r.cleat("kv", "del", r.Name, "busy.>", "--force", "--message", message)
	to := strconv.FormatUint(info.State.LastSeq-uint64(r.Revisions/4), 10)
	return func() {
		r.cleat("kv", "rollback", r.Name, "--to", to, "--dry-run") // A real one would conflict with the bystanders' keys.
		r.cleat("kv", "rollback", r.Name, "busy.>", "--to", to, "--force")
		r.cleat("kv", "get", r.Name, "busy.0")
	}
}

func (r *run) compact() {
	r.cleat("kv", "compact", r.Name, "--force") // It keeps markers for 30 minutes.
	r.cleat("kv", "edit", r.Name, "--compact-after", "1s", "--force")
	r.await(func() error { return r.Tidy(r.js) })
}

// prepareExpiry writes as many keys as there were markers, and returns just before they all expire.
func (r *run) prepareExpiry() func() {
	at := time.Now().Add(3*time.Second + 2*r.aging*time.Duration(r.Markers)/time.Duration(r.Revisions))
	r.must(r.Expiring(r.js, "token", r.Markers, at))
	time.Sleep(time.Until(at) - time.Second)
	return func() {
		time.Sleep(2 * time.Second)
		r.cleat("kv", "ls", r.Name, "cfg.>")
		r.await(func() error { return r.Tidy(r.js) })
	}
}

func (r *run) shorten() {
	r.cleat("kv", "edit", r.Name, "--retain-bytes", "100000", "--force")
	r.await(func() error {
		info, err := r.Info(r.js)
		if err == nil && info.Window.Bytes > 100_000 {
			err = fmt.Errorf("the window has %d bytes", info.Window.Bytes)
		}
		return err
	})
}
