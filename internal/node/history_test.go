package node

import (
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A watcher that resumes on a recreated bucket gets the current values, or a refusal if resumes are strict.
func TestResumeOnRecreatedBucket(t *testing.T) {
	for _, test := range []struct {
		name    string
		old     int    // keys in the deleted bucket
		watched string // the filter of a watch that was open at the deletion
		stopped bool   // that watch has been stopped since
		renewed bool   // and the client has watched the new bucket
		seen    uint64
		want    bool // the server can tell
	}{
		{name: "beyond the end", old: 4, seen: 4, want: true},
		{name: "same connection", old: 2, watched: ">", seen: 2, want: true},
		{name: "unsubscribed before the resume", old: 2, watched: ">", stopped: true, seen: 2, want: true},
		{name: "same history", old: 2, seen: 2},
		{name: "stopped at a later revision", old: 3, watched: ">", stopped: true, seen: 2},
		{name: "stopped at an earlier revision", old: 1, watched: ">", stopped: true, seen: 2},
		{name: "another filter", old: 2, watched: "k2", seen: 2},
		{name: "stopped and watched again", old: 2, watched: ">", stopped: true, renewed: true, seen: 2},
		{name: "watched beside the orphan", old: 2, watched: ">", renewed: true, seen: 2, want: true},
	} {
		for _, resume := range []string{"", api.ResumeStrict} {
			t.Run(test.name+" "+resume, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					c := leaseCluster{newTestCluster(t)}
					c.start(1, `jetstream { store_dir: "/data" }`, 1)
					time.Sleep(10 * time.Second)
					_, js := c.connect(1, nats.Name("watcher"))
					create := func(keys int) *natskv.Bucket {
						kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{api.MetadataResume: resume}})
						c.check(err)
						for i := range keys {
							_, err := kv.Put(t.Context(), fmt.Sprint("k", i+1), nil)
							c.check(err)
						}
						b, err := natskv.Open(t.Context(), js, "B")
						c.check(err)
						return b
					}
					stop := func() {}
					if old := create(test.old); test.watched != "" {
						w, err := old.Watch(t.Context(), natskv.WatchOptions{Filter: test.watched})
						c.check(err)
						stop = sync.OnceFunc(w.Stop)
					}
					defer stop()
					synctest.Wait()
					c.check(js.DeleteKeyValue(t.Context(), "B"))
					if test.stopped {
						stop()
					}
					b := create(3)
					if test.renewed {
						c.check(b.Scan(t.Context(), natskv.WatchOptions{Filter: ">"}, func(*natskv.Entry) {}))
					}
					var got []string
					err := b.Scan(t.Context(), natskv.WatchOptions{Filter: ">", From: test.seen + 1}, func(e *natskv.Entry) { got = append(got, e.Key) })
					want := []string{"k3"}
					if test.want {
						want = []string{"k1", "k2", "k3"}
					}
					if refused, ok := errors.AsType[*jetstream.APIError](err); test.want && resume != "" {
						if !ok || uint16(refused.ErrorCode) != api.ErrInvalidPolicy.ErrCode {
							t.Errorf("got %v, %v; want a refusal", got, err)
						}
					} else if err != nil || !slices.Equal(got, want) {
						t.Errorf("got %v, %v; want %v", got, err, want)
					}
				})
			})
		}
	}
}
