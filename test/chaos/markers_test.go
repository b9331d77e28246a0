//go:build linux

package chaos

import (
	"flag"
	"fmt"
	"io/fs"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

var (
	churnFor  = flag.Duration("churn", 20*time.Minute, "how long keys are created and deleted")
	churnRate = flag.Int("churn-rate", 500, "keys per second")
)

// churnLiveKeys is the number of keys that are never deleted.
const churnLiveKeys = 100

// TestMarkersStayLevel creates and deletes unique keys in a bucket with cleat.compact_after. The first quarter of the run
// is the warm-up. The last quarter must need no more memory, disk space or time for a listing than the second.
func TestMarkersStayLevel(t *testing.T) {
	effort.Long(t)
	const samples, listings = 120, 4
	for _, engine := range []string{"file", "rocksdb"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			compactAfter := *churnFor / 20
			b := newChurnBucket(t, engine, compactAfter)

			// On a shared machine, the CPU time of the same work varies severalfold within minutes. Each sample is therefore
			// divided by the time for a reference bucket, which has about as many markers and never changes.
			reference := newChurnBucket(t, engine, 0)
			reference.churn(compactAfter)

			var stored, memory, disk, listing []float64
			for began := time.Now(); len(stored) < samples; time.Sleep(250 * time.Millisecond) {
				b.churn(time.Since(began))
				if time.Since(began) < *churnFor*time.Duration(len(stored)+1)/samples {
					continue
				}
				status, err := b.kv.Status(t.Context())
				b.check(nil, err)
				rss, _ := process.RSS(b.server.Pid())
				stored, memory, disk = append(stored, float64(status.Values())), append(memory, float64(rss>>20)), append(disk, mibBelow(b.server.Dir))

				var cpu, referenceCPU time.Duration
				for range listings { // One listing takes only a few ticks of the CPU clock.
					cpu += b.listingCPU()
					referenceCPU += reference.listingCPU()
				}
				listing = append(listing, 100*cpu.Seconds()/referenceCPU.Seconds())
			}
			checkLevel(t, "stored revisions", stored, 1.15)
			checkLevel(t, "memory, MiB", memory, 1.25)
			checkLevel(t, "disk, MiB", disk, 1.5) // Log segments come and go.
			checkLevel(t, "CPU of a listing, % of the reference", listing, 1.5)
		})
	}
}

// churnBucket is a bucket with churnLiveKeys values, on a server of its own.
type churnBucket struct {
	t       *testing.T
	server  *process.Server
	js      jetstream.JetStream
	kv      jetstream.KeyValue
	deleted int
}

// newChurnBucket starts a server and creates the bucket. If compactAfter is zero, the bucket keeps its markers.
func newChurnBucket(t *testing.T, engine string, compactAfter time.Duration) *churnBucket {
	b := &churnBucket{t: t, server: process.New(t, "")}
	var err error
	b.js, err = jetstream.New(b.server.Connect(t), jetstream.WithDefaultTimeout(time.Minute), jetstream.WithPublishAsyncTimeout(time.Minute),
		jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { t.Error(err) }))
	b.check(nil, err)
	settings := map[string]string{}
	if compactAfter > 0 {
		settings["cleat.compact_after"] = compactAfter.String()
	}
	if engine == "rocksdb" {
		settings["cleat.storage"] = engine
	}
	b.kv, err = b.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Metadata: settings})
	b.check(nil, err)
	for i := range churnLiveKeys {
		b.check(b.kv.Put(t.Context(), fmt.Sprint("live.", i), make([]byte, 128)))
	}
	return b
}

func (b *churnBucket) check(_ any, err error) {
	b.t.Helper()
	if err != nil {
		b.t.Fatal(err)
	}
}

// churn creates and deletes unique keys until their total is elapsed times churnRate.
func (b *churnBucket) churn(elapsed time.Duration) {
	value, patient := make([]byte, 128), jetstream.WithStallWait(time.Minute)
	for due := int(elapsed.Seconds() * float64(*churnRate)); b.deleted < due; b.deleted++ {
		subject := fmt.Sprint("$KV.B.job.", b.deleted)
		b.check(b.js.PublishAsync(subject, value, patient))
		b.check(b.js.PublishMsgAsync(&nats.Msg{Subject: subject, Header: nats.Header{"KV-Operation": {"DEL"}}}, patient))
	}
	<-b.js.PublishAsyncComplete()
}

// listingCPU lists the keys, and returns the server's CPU time for it.
func (b *churnBucket) listingCPU() time.Duration {
	before := process.CPU(b.server.Pid())
	listed, err := b.kv.Keys(b.t.Context())
	if err != nil || len(listed) != churnLiveKeys {
		b.t.Fatalf("listed %d keys: %v", len(listed), err)
	}
	return process.CPU(b.server.Pid()) - before
}

// checkLevel compares the medians of the last and the second quarter. Without compaction, their ratio would be 7 to 3.
func checkLevel(t *testing.T, what string, samples []float64, ratioMax float64) {
	var medians []float64
	for quarter := range slices.Chunk(samples, len(samples)/4) {
		medians = append(medians, slices.Sorted(slices.Values(quarter))[len(quarter)/2])
	}
	t.Logf("%s, by quarter: %.0f", what, medians)
	if medians[3] > ratioMax*medians[1] {
		t.Errorf("%s keeps growing: %.0f", what, samples)
	}
}

func mibBelow(dir string) (mib float64) {
	_ = filepath.Walk(dir, func(_ string, info fs.FileInfo, err error) error { // The server removes files meanwhile.
		if err == nil {
			mib += float64(info.Size()) / (1 << 20)
		}
		return nil
	})
	return mib
}
