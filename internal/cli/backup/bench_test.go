//go:build unix

package backup

import (
	"fmt"
	"runtime/metrics"
	"testing"
	"time"
)

// BenchmarkRestoreLongChain restores six hours of increments from an S3 server that takes 25 ms per request. The peak
// memory includes the server and the S3 mock, which run in the same process.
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
	want := r.dump("B")
	r.store = serveS3(b, r.dir, 25*time.Millisecond, false)
	for b.Loop() {
		r.expect(time.Time{}, want)
	}
	mapped := []metrics.Sample{{Name: "/memory/classes/total:bytes"}} // It never shrinks.
	metrics.Read(mapped)
	b.ReportMetric(float64(mapped[0].Value.Uint64())/1e6, "peak-MB")
}
