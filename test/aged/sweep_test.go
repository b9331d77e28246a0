//go:build unix

package aged

import (
	"fmt"
	"regexp"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/wait"
)

// More than 1 GiB remains after the purge. The purged values are spread, so that the sweep must rewrite every block and table.
const (
	sweptValues, sweptValueBytes = 8800, 128 << 10
	purgedEvery                  = 16
)

var nothingToSweep = regexp.MustCompile(`(?m)^cleat_sweep_pending_seconds\S* 0$`)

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
		r.cleat("kv", "purge", r.Name, "busy.0", "--force", "--wait=30m") // Earlier tasks may have used its free sweep.
		r.awaitSweeps()
		info, err := stream.Info(r.b.Context())
		r.must(err)
		if want := uint64(sweptValues - sweptValues/purgedEvery); info.State.Msgs != want {
			r.b.Errorf("the large bucket has %d values after the sweep, want %d", info.State.Msgs, want)
		}
	}
}

func (r *run) awaitSweeps() {
	time.Sleep(time.Second) // The followers apply the purges.
	for _, s := range r.servers {
		r.must(wait.Poll(30*time.Minute, func() error {
			time.Sleep(time.Second)
			page, err := s.Get("/metrics")
			if err == nil && !nothingToSweep.MatchString(page) {
				err = fmt.Errorf("%s is still sweeping", s.Name)
			}
			return err
		}))
	}
}
