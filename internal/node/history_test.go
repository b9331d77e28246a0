package node

import (
	"errors"
	"fmt"
	"slices"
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
		name           string
		seen           uint64
		watching, want bool // it watched when the bucket was deleted; the server can tell
	}{
		{"beyond the end", 4, false, true},
		{"same connection", 2, true, true},
		{"same history", 2, false, false},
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
					if old := create(int(test.seen)); test.watching {
						w, err := old.Watch(t.Context(), natskv.WatchOptions{Filter: ">"})
						c.check(err)
						defer w.Stop()
					}
					c.check(js.DeleteKeyValue(t.Context(), "B"))
					var got []string
					err := create(3).Scan(t.Context(), natskv.WatchOptions{Filter: ">", From: test.seen + 1}, func(e *natskv.Entry) { got = append(got, e.Key) })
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
