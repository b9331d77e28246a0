//go:build unix

package backup

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// beforeRequests calls fn before each API request of the backups that start afterwards.
func (r *rig) beforeRequests(fn func(subject, body string)) {
	var mu sync.Mutex
	r.session.JS = must(jetstream.New(r.js.Conn(), jetstream.WithDefaultTimeout(r.session.Timeout), jetstream.WithClientTrace(&jetstream.ClientTrace{
		RequestSent: func(subject string, body []byte) {
			mu.Lock()
			defer mu.Unlock()
			fn(strings.TrimPrefix(subject, api.Prefix), string(body))
		},
	})))
}

func TestOtherBucketsComeAndGo(t *testing.T) {
	r := newRig(t)
	const n = api.ListPage + 60
	forEach(n, requestsMax, func(i int) { r.bucket(fmt.Sprintf("b%03d", i), 1) })
	next, pages, shift := 0, 0, 0
	r.beforeRequests(func(subject, body string) {
		if subject != "STREAM.LIST" || strings.Contains(body, "2147483647") {
			return
		}
		pages++
		for ; shift > 0 && body != `{"offset":0}`; shift-- {
			r.ok(r.js.DeleteKeyValue(r.ctx, fmt.Sprintf("b%03d", next)))
			next++
		}
		r.bucket(fmt.Sprint("z", pages), 1)
	})
	w := r.store.newWriter(r.session, Options{Notify: quiet}, true)
	shift = 40 // more than pages overlap
	v := must(w.survey(r.ctx))
	for i := next; i < n; i++ {
		if v.streams[fmt.Sprintf("KV_b%03d", i)] == nil {
			t.Fatalf("bucket %d was skipped", i)
		}
	}

	pages = 0
	if sum := r.create("b100", "KV_b101"); !slices.Equal(sum.Streams, []string{"KV_b100", "KV_b101"}) || pages > 0 {
		t.Errorf("a backup of named buckets has %v, and has read %d pages", sum.Streams, pages)
	}
}

func TestStreamThatPagesOmitIsLookedUp(t *testing.T) {
	r := newRig(t)
	r.bucket("B", 1)
	nc := r.js.Conn()
	must(nc.Subscribe("omitting.>", func(m *nats.Msg) {
		switch request := strings.TrimPrefix(m.Subject, "omitting."); {
		case request != "STREAM.LIST":
			_ = m.Respond(must(nc.Request(api.Prefix+request, m.Data, r.session.Timeout)).Data)
		case string(m.Data) == `{"offset":0}`:
			_ = m.Respond([]byte(`{"total":3,"missing":["a","b"]}`))
		default:
			_ = m.Respond([]byte(`{"total":3,"missing":["b","c"]}`))
		}
	}))
	r.session.JS = must(jetstream.NewWithAPIPrefix(nc, "omitting", jetstream.WithDefaultTimeout(r.session.Timeout)))
	w := r.store.newWriter(r.session, Options{Notify: quiet}, true)
	w.tracks["KV_B"], w.tracks["KV_deleted"] = new(track), new(track)
	v := must(w.survey(r.ctx))
	_, live := v.streams["KV_B"]
	if _, deleted := v.streams["KV_deleted"]; !live || deleted {
		t.Errorf("the survey has %v", v.streams)
	}
}

func TestBucketDeletedDuringCheckpoint(t *testing.T) {
	r := newRig(t)
	b, tracked := r.bucket("B", 1), r.bucket("tracked", 1)
	w, _ := r.follow()
	for _, bucket := range []jetstream.KeyValue{b, tracked} {
		must(bucket.PutString(r.ctx, "a", "1"))
	}
	must(r.js.CreateStream(r.ctx, jetstream.StreamConfig{Name: "NEW", Retention: jetstream.WorkQueuePolicy}))
	v := must(w.survey(r.ctx))
	r.ok(errors.Join(r.js.DeleteKeyValue(r.ctx, "tracked"), r.js.DeleteStream(r.ctx, "NEW")))
	if failures := must(w.checkpoint(r.ctx, v)); len(failures) > 0 || w.head.summary().Status == StatusPartial {
		t.Fatalf("%v, %+v", failures, w.head)
	}
	r.expect(v.time, r.dump("B"))
}
