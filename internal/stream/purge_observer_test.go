package stream

import (
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/replica"
)

// A sweep through an earlier index would leave purged values on the disk.
func TestPurgedThroughWaitsForTheMarkerAndTheWindow(t *testing.T) {
	const revisions = 9000
	w := newRetainWorld(t, "memory", retainConfig(1, "1h"))
	apply := func(commands ...[]byte) {
		w.twin.index++
		_, err := w.s.Apply(replica.Entry{Index: w.twin.index, Term: 1}, int64(w.twin.now), commands)
		must(t, err)
	}
	apply(slices.Repeat([][]byte{AppendPublish(nil, "k.a", nil, []byte("secret"))}, revisions)...)
	if _, ok := w.s.PurgedThrough(revisions + 1); ok {
		t.Error("the purge is complete before its marker is stored")
	}
	apply(AppendPublish(nil, "k.a", []byte(purgeHeader), nil))
	if _, ok := w.s.PurgedThrough(revisions + 1); ok {
		t.Error("the purge is complete while the window has its values")
	}
	for w.s.window.Load().Erasing() {
		apply(EncodeExpire())
	}
	if index, ok := w.s.PurgedThrough(revisions + 1); !ok || index != w.twin.index {
		t.Errorf("the purge is complete at index %d (%t), want %d", index, ok, w.twin.index)
	}
}
