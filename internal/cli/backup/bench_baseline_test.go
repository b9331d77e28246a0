//go:build linux

package backup

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

var (
	baseline  = flag.String("baseline", "", "the absolute path of a released cleat, for BenchmarkAgainstBaseline")
	benchKeys = flag.Int("keys", 1_000_000, "the number of keys in BenchmarkAgainstBaseline")
)

// BenchmarkAgainstBaseline measures a continuous backup and its restore with this build and a released one, each against
// its own server. Half of the keys are in the full copy, and half in increments; every second key has a TTL. The builds
// take turns to go first, and the results are the ratios of their medians.
func BenchmarkAgainstBaseline(b *testing.B) {
	if *baseline == "" {
		b.Skip("needs -baseline")
	}
	builds, samples := [2]string{must(process.Command())[0], *baseline}, map[string][2][]float64{}
	for round := 0; b.Loop(); round++ {
		for _, i := range []int{round % 2, 1 - round%2} {
			for name, value := range measureBuild(b, builds[i]) {
				pair := samples[name]
				pair[i] = append(pair[i], value)
				samples[name] = pair
			}
		}
	}
	median := func(values []float64) float64 { return slices.Sorted(slices.Values(values))[len(values)/2] }
	for name, pair := range samples {
		b.Logf("%s: %.2f, baseline %.2f", name, pair[0], pair[1])
		b.ReportMetric(median(pair[0])/median(pair[1]), name+"/baseline")
	}
}

func measureBuild(b *testing.B, cleat string) map[string]float64 {
	dir := b.TempDir()
	defer os.RemoveAll(dir)
	server := must(process.OpenCommand(dir, "", []string{cleat, "server"}))
	defer server.Kill()
	nc := must(server.Dial())
	defer nc.Close()
	r := &rig{TB: b, ctx: b.Context(), js: must(jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))), dir: filepath.Join(dir, "backups")}
	r.store = &Store{Target: directory(r.dir)}
	command := func(args ...string) *exec.Cmd {
		cmd := exec.Command(cleat, args...)
		cmd.Env = []string{"HOME=" + dir, "NATS_TIMEOUT=1m", "NATS_URL=" + server.URL()}
		return cmd
	}
	must(r.js.CreateKeyValue(r.ctx, jetstream.KeyValueConfig{Bucket: "B", History: 5, LimitMarkerTTL: time.Second, MaxBytes: 1 << 30}))
	r.putRange(0, *benchKeys/2)

	follower := process.Background(b, command("backup", "create", r.dir, "--follow", "--interval", "1s"))
	defer follower.Kill()
	r.awaitBackup(follower, *benchKeys/2)
	const burst = 25_000 // Waiting for each keeps the follower's buffer independent of the machine's speed.
	for from := *benchKeys / 2; from < *benchKeys; from += burst {
		r.putRange(from, min(from+burst, *benchKeys))
		r.awaitBackup(follower, min(from+burst, *benchKeys))
	}
	_, peak := process.RSS(follower.Pid())
	results := map[string]float64{"follower-cpu-s": process.CPU(follower.Pid()).Seconds(), "follower-MB": float64(peak) / 1e6}
	follower.Kill()

	restore, began, before := command("backup", "restore", r.dir, "--bucket", "B", "--as", "copy"), time.Now(), process.CPU(server.Pid())
	must(process.Output(restore))
	results["restore-s"] = time.Since(began).Seconds()
	results["restore-cpu-s"] = (process.CPU(server.Pid()) - before + restore.ProcessState.UserTime() + restore.ProcessState.SystemTime()).Seconds()
	if n := must(r.js.Stream(r.ctx, "KV_copy")).CachedInfo().State.Msgs; n != uint64(*benchKeys) {
		b.Fatalf("%s restored %d keys", cleat, n)
	}
	return results
}

func (r *rig) putRange(from, to int) {
	for i := from; i < to; i++ {
		must(r.js.PublishAsync(fmt.Sprint("$KV.B.key.", i), fmt.Appendf(nil, "%0100d", i),
			jetstream.WithStallWait(time.Minute), jetstream.WithMsgTTL(time.Duration(i%2)*time.Hour)))
	}
	select {
	case <-r.js.PublishAsyncComplete():
	case <-time.After(time.Minute):
		r.Fatal("the puts were not acknowledged")
	}
}

// awaitBackup waits until the follower has saved a revision of bucket B, without a gap.
func (r *rig) awaitBackup(follower *process.Program, revision int) {
	r.ok(follower.Poll(5*time.Minute, func() error {
		c, err := r.store.catalog(r.ctx)
		if err == nil && !slices.ContainsFunc(c.committed(), func(h *head) bool { return h.Streams["KV_B"] == uint64(revision) && h.GapCount == 0 }) {
			err = fmt.Errorf("no backup without gaps has revision %d", revision)
		}
		return err
	}))
}
