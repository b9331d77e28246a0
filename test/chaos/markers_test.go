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

// TestMarkersStayLevel creates and deletes unique keys in a bucket with cleat.compact_after. The first quarter of the run
// is the warm-up. The last quarter must need no more memory, disk space or time for a listing than the second.
func TestMarkersStayLevel(t *testing.T) {
	effort.Long(t)
	const liveKeys, samples = 100, 120
	for _, engine := range []string{"file", "rocksdb"} {
		t.Run(engine, func(t *testing.T) {
			t.Parallel()
			check := func(_ any, err error) {
				t.Helper()
				if err != nil {
					t.Fatal(err)
				}
			}
			ctx, server := t.Context(), process.New(t, "")
			js, err := jetstream.New(server.Connect(t), jetstream.WithDefaultTimeout(time.Minute), jetstream.WithPublishAsyncTimeout(time.Minute),
				jetstream.WithPublishAsyncErrHandler(func(_ jetstream.JetStream, _ *nats.Msg, err error) { t.Error(err) }))
			check(nil, err)
			settings := map[string]string{"cleat.compact_after": (*churnFor / 20).String()}
			if engine == "rocksdb" {
				settings["cleat.storage"] = engine
			}
			bucket, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B", Metadata: settings})
			check(nil, err)
			value := make([]byte, 128)
			for i := range liveKeys {
				check(bucket.Put(ctx, fmt.Sprint("live.", i), value))
			}

			var stored, memory, disk, listing []float64
			for began, keys := time.Now(), 0; len(stored) < samples; time.Sleep(250 * time.Millisecond) {
				for due := int(time.Since(began).Seconds() * float64(*churnRate)); keys < due; keys++ {
					subject, patient := fmt.Sprint("$KV.B.job.", keys), jetstream.WithStallWait(time.Minute)
					check(js.PublishAsync(subject, value, patient))
					check(js.PublishMsgAsync(&nats.Msg{Subject: subject, Header: nats.Header{"KV-Operation": {"DEL"}}}, patient))
				}
				<-js.PublishAsyncComplete()
				if time.Since(began) < *churnFor*time.Duration(len(stored)+1)/samples {
					continue
				}
				before := process.CPU(server.Pid()) // The server's CPU time is steadier than the wall clock.
				if listed, err := bucket.Keys(ctx); err != nil || len(listed) != liveKeys {
					t.Fatalf("listed %d keys: %v", len(listed), err)
				}
				listing = append(listing, (process.CPU(server.Pid())-before).Seconds()*1000)
				status, err := bucket.Status(ctx)
				check(nil, err)
				rss, _ := process.RSS(server.Pid())
				stored, memory, disk = append(stored, float64(status.Values())), append(memory, float64(rss>>20)), append(disk, mibBelow(server.Dir))
			}
			checkLevel(t, "stored revisions", stored, 1.15)
			checkLevel(t, "memory, MiB", memory, 1.25)
			checkLevel(t, "disk, MiB", disk, 1.5) // Log segments come and go.
			checkLevel(t, "CPU of a listing, ms", listing, 1.5)
		})
	}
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
