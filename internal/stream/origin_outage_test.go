package stream

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// A mirror can be promoted between the proposal and its apply.
func TestOnlyAMirrorRecordsAnOutage(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"name":"KV_B"}`)
	if r := w.apply(Outage{TTL: time.Second, First: 1}.Encode())[0]; r.Err != api.ErrBadRequest {
		t.Errorf("the error is %v, want %v", r.Err, api.ErrBadRequest)
	}
}

func TestOnlyTheNewestRevisionOfAKeyCanAge(t *testing.T) {
	w := newWorld(t)
	w.bucket(false, func(c *api.StreamConfig) { c.MaxMsgsPerSubject = 5 })
	w.write("a.renewed", "")
	w.write("a.old", "")
	w.now += time.Minute
	written := int64(w.now)
	w.now += time.Minute
	w.write("a.renewed", "")
	step, err := w.s.KeysWrittenBy(written, 1)
	if err != nil || len(step.Keys) != 1 || step.Keys[0].Subject != "a.old" {
		t.Errorf("the aged keys are %+v, error %v", step.Keys, err)
	}
}
