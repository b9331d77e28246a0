package stream

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/header"
)

func (w *retainWorld) refusesPurge(key string) bool {
	_, ok := w.s.GuardKeyPurge(Purge{Filter: key}, int64(w.twin.now))
	return !ok
}

// Before IndexMarkers has run, the guard must tell a key that lost a marker from one that lost a value.
func TestPurgeGuardBeforeMarkersAreIndexed(t *testing.T) {
	for name, lose := range map[string]func(w *retainWorld, key string, seq uint64){
		"overwrite": func(*retainWorld, string, uint64) {},
		"purge":     func(w *retainWorld, key string, _ uint64) { w.apply(EncodePurge(&Purge{Filter: key})) },
		"expiry":    func(w *retainWorld, _ string, _ uint64) { w.wait(time.Minute) },
		"erasure":   func(w *retainWorld, _ string, seq uint64) { w.apply(EncodeDelete(&Delete{Seq: seq, Erase: true})) },
	} {
		for i := range 2 * len(retainEngines) {
			kind, history := retainEngines[i/2], int64(1+2*(i%2))
			t.Run(fmt.Sprint(name, "/", kind, "/", history), func(t *testing.T) {
				config := retainConfig(history, "")
				config.Metadata, config.MaxAge = nil, time.Minute
				w := newRetainWorld(t, kind, config)
				w.put("k.live", header.Line+"Color: blue\r\n\r\n", "old")
				w.put("k.deleted", delHeader, "")
				w.move(kind)
				lose(w, "k.live", 1)
				lose(w, "k.deleted", 2)
				w.put("k.live", "", "new")
				w.put("k.deleted", "", "new")
				if live, deleted := w.refusesPurge("k.live"), w.refusesPurge("k.deleted"); live || !deleted {
					t.Errorf("purge refused: %v for the live key, %v for the deleted one", live, deleted)
				}
				w.checkMarkerIndex()
			})
		}
	}
}

// A log entry reads only so much for the guard, and protects the keys that it could not check.
func TestPurgeGuardBoundsItsReads(t *testing.T) {
	w := newRetainWorld(t, "memory", retainConfig(1, "1h"))
	w.put("k.large", "", strings.Repeat("x", supersededReadsMax))
	w.put("k.next", "", "old")
	w.move("memory")
	w.apply(EncodePurge(&Purge{}))
	w.put("k.large", "", "new")
	w.put("k.next", "", "new")
	if large, next := w.refusesPurge("k.large"), w.refusesPurge("k.next"); large || !next {
		t.Errorf("purge refused: %v for the key that was read, %v for the other", large, next)
	}
	w.checkMarkerIndex()
}
