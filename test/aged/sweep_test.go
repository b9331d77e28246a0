//go:build unix

package aged

import "github.com/nats-io/nats.go/jetstream"

// More than 1 GiB remains after the purge. The purged values are spread, so that the sweep must rewrite every block and table.
const (
	sweptValues, sweptValueBytes = 8800, 128 << 10
	purgedEvery                  = 16
)

// prepareSweep fills a large bucket. Its task purges keys there and in the aged bucket, and waits until all servers have swept both.
func (r *run) prepareSweep() func() {
	large := Bucket{Name: "large", Engine: r.Engine}
	r.cleat(large.Add()...)
	for i := range sweptValues {
		m := large.put("kept", i)
		if i%purgedEvery == 0 {
			m = large.put("purged", i)
		}
		m.Data = noise[:sweptValueBytes]
		r.await(func() error { _, err := r.js.PublishMsg(r.b.Context(), m); return err })
	}
	stream, err := r.js.Stream(r.b.Context(), "KV_"+large.Name)
	r.must(err)
	return func() {
		r.must(stream.Purge(r.b.Context(), jetstream.WithPurgeSubject("$KV."+large.Name+".purged.*")))
		// The metric of pending sweeps would not reach 0, because those of the earlier tasks may wait for their budget.
		r.cleat("kv", "purge", r.Name, "busy.0", "--force", "--wait=30m")
		r.cleat("kv", "purge", large.Name, "purged.0", "--force", "--wait=30m")
		info, err := stream.Info(r.b.Context())
		r.must(err)
		if want := uint64(sweptValues - sweptValues/purgedEvery + 1); info.State.Msgs != want {
			r.b.Errorf("the large bucket has %d values and markers after the sweep, want %d", info.State.Msgs, want)
		}
	}
}
