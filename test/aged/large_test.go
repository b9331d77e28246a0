//go:build linux

package aged

import (
	"context"
	"flag"
	"fmt"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

var (
	bundles   = flag.Int("bundles", 1000, "the number of large values to remove")
	growthMax = flag.Int64("growth", 200, "fail if the server's memory grows by more MB")
)

const bundleBytes = 900_000

// largeRemoval removes the values of the bucket "bundles".
type largeRemoval struct {
	name     string
	flags    []string // of the bucket
	replaced bool     // each value has a small successor
	mirrored bool
	start    func(*run)
}

func command(args ...string) func(*run) { return func(r *run) { r.cleat(args...) } }

var largeRemovals = []largeRemoval{
	{name: "delete", start: command("kv", "del", "bundles", ">", "--force")},
	{name: "pipelined", start: func(r *run) { r.writeAll(nats.Header{"KV-Operation": {"DEL"}}) }},
	{name: "expiry", start: command("kv", "edit", "bundles", "--ttl", "1s", "--force")},
	{name: "history", flags: []string{"--history", "2"}, replaced: true, start: command("kv", "edit", "bundles", "--history", "1", "--force")},
	{name: "purge", start: (*run).purge},
	{name: "erasure", replaced: true, start: (*run).purge},
	{name: "mirrored-delete", mirrored: true, start: command("kv", "del", "bundles", ">", "--force")},
	{name: "mirrored-purge", mirrored: true, start: (*run).purge},
}

// BenchmarkLargeValues reports the slowest put to another bucket, and the growth of the server's memory, while values of
// 900 KB are removed. The server has the bucket defaults of "cleat init". Run it with -benchtime 1x.
func BenchmarkLargeValues(b *testing.B) {
	for _, engine := range []string{"file", "rocksdb"} {
		for _, removal := range largeRemovals {
			b.Run(engine+"/"+removal.name, func(b *testing.B) {
				r := removal.prepare(b, engine)
				pid := r.servers[0].Pid()
				stop, cpu, began := watchMemory(b, pid), process.CPU(pid), time.Now()
				r.take()
				removal.start(r)
				r.awaitSmall(r.Name, removal.name == "erasure")
				if removal.mirrored {
					r.awaitSmall("mirror", false)
				}
				took := time.Since(began)
				time.Sleep(time.Second) // For the checkpoint.
				worst, puts := r.take()
				growth := stop() / 1e6
				fmt.Printf("%-8s %-16s %5.1f s, %5.1f s of CPU, slowest put %5d ms, memory +%d MB\n",
					engine, removal.name, took.Seconds(), (process.CPU(pid) - cpu).Seconds(), worst.Milliseconds(), growth)
				if worst > *slowest || puts == 0 || growth > *growthMax {
					b.Errorf("the slowest of %d puts took %v, and memory grew by %d MB", puts, worst, growth)
				}
				b.ReportMetric(0, "ns/op")
			})
		}
	}
}

// prepare starts a server, fills the bucket, and starts a writer of another bucket.
func (l *largeRemoval) prepare(b *testing.B, engine string) *run {
	b.Setenv("GOMAXPROCS", "2") // The server then runs all buckets on one shard.
	r := &run{Bucket: Bucket{Name: "bundles", Engine: engine}, b: b}
	r.servers = []*process.Server{process.New(b, r.initDefaults())}
	r.js = r.connect(0)
	r.cleat(append([]string{"kv", "add", r.Name, "--storage", engine}, l.flags...)...)
	r.cleat("kv", "add", "other", "--storage", engine)
	for i := range *bundles {
		m := r.put("v", i)
		m.Data = noise[:bundleBytes]
		_, err := r.js.PublishMsg(b.Context(), m)
		r.must(err)
	}
	if l.replaced {
		r.writeAll(nil)
	}
	if l.mirrored {
		r.cleat("kv", "add", "mirror", "--storage", engine, "--mirror", r.Name, "--retain", "7d")
		r.awaitState("mirror", *bundles, *bundles)
	}
	other, err := r.connect(0).KeyValue(b.Context(), "other")
	r.must(err)
	r.bystanders = []*bystander{{kv: other}}
	var running sync.WaitGroup
	running.Go(func() { r.bystanders[0].run(b.Context(), "k") })
	b.Cleanup(running.Wait)
	time.Sleep(3 * time.Second)
	return r
}

// writeAll writes an empty message to every key, in random order and without waiting for acknowledgements in between.
func (r *run) writeAll(header nats.Header) {
	_, err := write(r.js, func(yield func(*nats.Msg) bool) {
		for _, i := range shuffled(*bundles) {
			if !yield(&nats.Msg{Subject: r.put("v", i).Subject, Header: header}) {
				return
			}
		}
	})
	r.must(err)
}

func (r *run) purge() {
	ctx, cancel := context.WithTimeout(context.Background(), patience)
	defer cancel()
	stream, err := r.js.Stream(ctx, "KV_"+r.Name)
	r.must(err)
	r.must(stream.Purge(ctx, jetstream.WithPurgeSubject("$KV."+r.Name+".>")))
}

// awaitSmall waits until a bucket, and if asked its retention window, has no large value left.
func (r *run) awaitSmall(bucket string, window bool) {
	r.await(func() error {
		info, err := (&Bucket{Name: bucket}).Info(r.js)
		if most := uint64(*bundles) * 800; err == nil && (info.State.Bytes > most || window && info.Window.Bytes > most) {
			err = fmt.Errorf("%s still has large values", bucket)
		}
		return err
	})
}

// watchMemory samples the anonymous memory of a process. stop returns its largest growth in bytes.
func watchMemory(b *testing.B, pid int) (stop func() int64) {
	read := func() int64 { return process.ProcField(pid, "status", "RssAnon") << 10 }
	before, growth := read(), make(chan int64, 1)
	if before == 0 {
		b.Fatal("cannot read the server's memory use")
	}
	ctx, cancel := context.WithCancel(b.Context())
	go func() {
		peak := before
		for ; ctx.Err() == nil; time.Sleep(10 * time.Millisecond) {
			peak = max(peak, read())
		}
		growth <- peak - before
	}()
	return func() int64 {
		cancel()
		return <-growth
	}
}
