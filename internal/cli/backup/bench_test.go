//go:build linux

package backup

import (
	"context"
	"fmt"
	"os/exec"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/sys/loop"
	"github.com/cleatkv/cleat/test/process"
)

// BenchmarkRestoreLongChain runs `cleat backup restore` on six hours of increments, from an S3 server that takes 25 ms
// per request.
func BenchmarkRestoreLongChain(b *testing.B) {
	const increments = 4320
	r := newRigOn(b, b.TempDir())
	bucket := r.bucket("B", 1)
	w, step := r.follow()
	for i := range increments {
		must(bucket.PutString(r.ctx, fmt.Sprint("key.", i%3000), fmt.Sprintf("%0100d", i)))
		step()
	}
	w.close()
	cleat, endpoint := must(process.Command())[0], "http://"+serveS3(b, r.dir, 25*time.Millisecond, false).Target.(*s3Target).endpoint.explicit.Host
	var peak int64
	var cpu time.Duration
	for b.Loop() {
		cmd := exec.Command(cleat, "backup", "restore", "s3://bucket", "--endpoint", endpoint, "--no-sign-request", "--as=copy",
			"--server", r.session.Conn.ConnectedUrl())
		cmd.Env = []string{"AWS_EC2_METADATA_DISABLED=true", "HOME=" + b.TempDir(), "NATS_TIMEOUT=1m"}
		r.ok(cmd.Start())
		stop := background(r.ctx, func(ctx context.Context) { // The peak in rusage would include that of this process.
			for loop.Sleep(ctx, 50*time.Millisecond) {
				_, most := process.RSS(cmd.Process.Pid)
				peak = max(peak, most)
			}
		})
		err := cmd.Wait()
		stop()
		r.ok(err)
		cpu = cmd.ProcessState.UserTime() + cmd.ProcessState.SystemTime()
		if r.dump("copy") != r.dump("B") {
			b.Fatal("the restored bucket differs")
		}
		r.ok(r.js.DeleteKeyValue(r.ctx, "copy"))
	}
	b.ReportMetric(float64(peak)/1e6, "peak-MB")
	b.ReportMetric(cpu.Seconds(), "cpu-s")
}
