//go:build linux

package backup

import (
	"flag"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"sync"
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
// run each phase at the same time, so that other load slows both alike. The results are the medians of the rounds' ratios.
func BenchmarkAgainstBaseline(b *testing.B) {
	if *baseline == "" {
		b.Skip("needs -baseline")
	}
	builds, ratios := [2]string{must(process.Command())[0], *baseline}, map[string][]float64{}
	for b.Loop() {
		var results [2]map[string]float64
		var followed, done sync.WaitGroup
		followed.Add(len(builds))
		for i, cleat := range builds {
			done.Go(func() { results[i] = measureBuild(b, cleat, &followed) })
		}
		done.Wait()
		if b.Failed() {
			b.FailNow()
		}
		for name, value := range results[0] {
			ratios[name] = append(ratios[name], value/results[1][name])
		}
		b.Logf("%v, baseline %v", results[0], results[1])
	}
	for name, all := range ratios {
		slices.Sort(all)
		b.ReportMetric(all[len(all)/2], name+"/baseline")
	}
}

// measureBuild runs one round. It starts the restore once every build has finished following.
func measureBuild(b *testing.B, cleat string, followed *sync.WaitGroup) map[string]float64 {
	arrive := sync.OnceFunc(followed.Done)
	defer arrive()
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
	arrive()
	followed.Wait()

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
