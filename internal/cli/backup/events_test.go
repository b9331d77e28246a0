//go:build unix

package backup

import (
	"encoding/json"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// setTTL edits bucket B, and returns the record of that edit.
func (r *rig) setTTL(ttl time.Duration) api.BucketEvent {
	r.edit("B", func(c *jetstream.StreamConfig) { c.MaxAge = ttl })
	var reply struct {
		Events []api.BucketEvent `json:"cleat_events"`
	}
	request := []byte(`{"subjects_filter":">","cleat_events":true}`)
	r.ok(json.Unmarshal(must(r.js.Conn().Request(api.Prefix+"STREAM.INFO.KV_B", request, r.session.Timeout)).Data, &reply))
	return reply.Events[len(reply.Events)-1]
}

func TestGapStartsWithEditThatListingShowedEarly(t *testing.T) {
	r := newRig(t)
	b := r.bucket("B", 1)
	var edit api.BucketEvent
	requestsLeft := -1
	r.beforeRequests(func(subject, _ string) {
		if subject == "STREAM.INFO.KV_B" {
			requestsLeft--
		}
		if requestsLeft == 0 && edit.Time.IsZero() {
			edit = r.setTTL(time.Hour)
		}
	})
	w, _ := r.follow()
	must(b.PutString(r.ctx, "a", "1"))
	v := must(w.survey(r.ctx))
	v.streams["KV_B"].Config.MaxAge, requestsLeft = time.Hour, 2
	if failures := must(w.checkpoint(r.ctx, v)); len(failures) > 0 {
		t.Fatal(failures)
	}
	if gaps := w.head.Gaps; len(gaps) != 1 || !gaps[0].From.Equal(edit.Before()) {
		t.Errorf("the gaps are %v, and the edit was at %v", gaps, edit.Time)
	}
}

// A restore to the moment before the edit must not get the new limits.
func TestFullCopyIsDatedAfterEditThatItContains(t *testing.T) {
	r := newRig(t)
	r.bucket("B", 1)
	var edit api.BucketEvent
	r.beforeRequests(func(subject, _ string) {
		if strings.HasPrefix(subject, "STREAM.SNAPSHOT.") {
			edit = r.setTTL(time.Hour)
		}
	})
	w, _ := r.follow()
	if b := w.tracks["KV_B"].base; b.Config.MaxAge != time.Hour || b.Time.Before(edit.Time) {
		t.Errorf("the copy of %v has the TTL %v, and the edit was at %v", b.Time, b.Config.MaxAge, edit.Time)
	}
}
