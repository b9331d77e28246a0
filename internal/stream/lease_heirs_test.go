package stream

import (
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// The notes of an heir's writes are not in a snapshot. A replica that lacks them may have missed a rewrite.
func TestHeirKeepsItsKeysIfItsWritesMayBeForgotten(t *testing.T) {
	const name, first, second = 1, 2, 3
	inherited, own := api.SessionID(name, first), api.SessionID(name, second)
	for _, forgets := range []bool{false, true} {
		w := newWorld(t)
		w.bucket(true, func(*api.StreamConfig) {})
		w.write("a.old", api.HeaderSession+": "+inherited)
		w.now += time.Second
		opened := int64(w.now)
		if forgets {
			w.write("a.plain", "")
			w.restart()
		}
		w.write("a.new", api.HeaderSession+": "+own)
		w.apply(EncodeSessionBind([]Lease{{ID: inherited, Conn: second, Since: opened}}))
		if abandoned := w.s.Leases().Abandoned(opened + int64(time.Hour)); (len(abandoned) == 0) != forgets {
			t.Errorf("with a snapshot: %t; the abandoned sessions are %+v", forgets, abandoned)
		}
	}
}

// A new leader reviews an heir for the first time long after it has connected.
func TestHeirKeepsItsKeysIfItsFirstWriteIsLate(t *testing.T) {
	const name, first, second = 1, 2, 3
	w := newWorld(t)
	w.bucket(true, func(*api.StreamConfig) {})
	w.write("a.old", api.HeaderSession+": "+api.SessionID(name, first))
	w.now += time.Second
	w.apply(EncodeSessionBind([]Lease{{ID: api.SessionID(name, first), Conn: second, Since: int64(w.now)}}))
	w.now += w.s.Config().SessionTTL() + time.Second
	w.write("a.new", api.HeaderSession+": "+api.SessionID(name, second))
	if abandoned := w.s.Leases().Abandoned(int64(w.now)); len(abandoned) > 0 {
		t.Errorf("the abandoned sessions are %+v", abandoned)
	}
}
