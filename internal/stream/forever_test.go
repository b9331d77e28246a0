package stream

import (
	"testing"
	"time"
)

// Clients may use the maximum duration to mean forever. Adding it to a message's time must not overflow into the past.
func TestLongestTimesAreForEver(t *testing.T) {
	w := newWorld(t)
	w.now = time.Duration(time.Date(2026, 1, 1, 0, 0, 0, 0, time.UTC).UnixNano())
	for _, config := range []string{
		`{"max_age": 9223372036854775807}`,
		`{"max_age": 9223372036854775807, "duplicate_window": 9223372036854775807}`,
		`{"subject_delete_marker_ttl": 9223372036854775807, "max_msgs_per_subject": 2}`,
	} {
		if r := w.configure(config); r.Err != nil {
			t.Fatalf("%s: %v", config, r.Err)
		}
		header := []byte(nil)
		if w.s.Config().AllowMsgTTL {
			header = []byte("NATS/1.0\r\nNats-TTL: 1h\r\n\r\n")
		}
		r := w.apply(AppendPublish(nil, "a.b", header, []byte("v")))[0]
		if r.Err != nil {
			t.Fatalf("%s: %v", config, r.Err)
		}
		w.apply(EncodeExpire())
		if _, ok, err := w.s.Get(r.Seq); !ok || err != nil {
			t.Errorf("%s: the message is gone: %v", config, err)
		}
		if at, ok := w.s.NextDeadline(); ok && at <= int64(w.now) {
			t.Errorf("%s: something is to expire at %d already", config, at)
		}
	}
}
