package stream

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/stream/changelog"
)

// A mirror that is cut off expires a key, and only then receives the changes that preceded the deadline.
func TestPastOfALaggingMirrorHasTheKeysOfItsOrigin(t *testing.T) {
	cfg := retainConfig(1, "1h")
	cfg.Mirror = &api.StreamSource{Name: "KV_origin"}
	w := newStepWorld(t, "memory", cfg)
	w.configure()
	began := int64(w.now)
	at := func(seconds int64) int64 { return began + seconds*int64(time.Second) }
	mirror := func(seq uint64, key string, stored, expires int64) {
		w.apply(AppendMirrored(nil, &Mirrored{Origin: 1, Prev: seq - 1, Seq: seq, Time: stored, Subject: key, Data: []byte("v"), Timed: true, Expires: expires}))
	}
	mirror(1, "session", at(0), at(6))
	mirror(2, "shortened", at(0)+1, at(6))
	w.now += 10 * time.Second
	w.apply(EncodeExpire())
	mirror(3, "shortened", at(1), at(2))
	mirror(4, "port", at(3), 0)
	mirror(5, "port", at(7), 0)
	w.apply(EncodeExpire())
	held := w.s.Freeze()
	defer held.Release()
	a := changelog.OpenArchive(held)
	for _, c := range []struct {
		key     string
		seconds int64
		want    bool
	}{{"session", 4, true}, {"session", 6, false}, {"session", 8, false}, {"shortened", 1, true}, {"shortened", 4, false}} {
		moment := a.MomentAt(at(c.seconds))
		moment.OriginTime = moment.Time
		if _, ok := a.Get(c.key, moment); ok != c.want {
			t.Errorf("after %d s, the mirror has %s: %v", c.seconds, c.key, ok)
		}
	}
}
