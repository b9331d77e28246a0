package stream

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

func TestShortTTLIsHonoredFromItsCommandOn(t *testing.T) {
	w := newBucket(t, "memory", "b", func(c *api.StreamConfig) { c.AllowMsgTTL, c.SubjectDeleteMarkerTTL = true, time.Hour })
	w.apply(EncodeLogTime(0), EncodeKeyEnd(0))
	put := func(key string, want time.Duration) {
		t.Helper()
		w.putKey(key, "old")
		w.putKey(key, "new", header.TTL, "2s")
		if m := newestIn(w.s.engine, w.subjectOf(key)); time.Duration(m.Expires-m.Time) != want {
			t.Errorf("%s has a TTL of %v, want %v", key, time.Duration(m.Expires-m.Time), want)
		}
	}
	put("before", time.Hour)
	w.apply(EncodeShortTTLs())
	put("after", 2*time.Second)
	w.apply(EncodeConfigure(&Configure{Config: w.config, Revision: 2}))
	put("edited", 2*time.Second)

	w.now += 3 * time.Second
	w.apply(EncodeExpire())
	key, _ := w.s.engine.Subject(w.subjectOf("after"))
	if m := newestIn(w.s.engine, w.subjectOf("after")); key.Msgs != 1 || !header.IsMarker(m.Header) {
		t.Errorf("the expired key has %d revisions, and the newest is %q", key.Msgs, m.Data)
	}
}
