package stream

import (
	"encoding/json"
	"math"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

// A stream may start at any sequence that leaves room for messages. A sequence near the maximum would overflow and stop
// every replica.
func TestFirstSequenceLeavesRoom(t *testing.T) {
	for _, first := range []uint64{1, 1 << 40, 1 << 62, math.MaxInt64, math.MaxUint64 - 1, math.MaxUint64} {
		w := newWorld(t)
		text, err := json.Marshal(map[string]uint64{"first_seq": first})
		if err != nil {
			t.Fatal(err)
		}
		c := api.StreamConfig{Name: "S", Subjects: []string{"a.>"}, FirstSeq: first}
		if _, refused := c.Normalize(false); refused != nil {
			t.Logf("%d: %v", first, refused)
			if first <= 1<<62 {
				t.Errorf("%d is refused", first)
			}
			continue
		}
		w.configure(string(text))
		for i := range uint64(3) {
			if r := w.apply(AppendPublish(nil, "a.b", nil, []byte("v")))[0]; r.Err != nil || r.Seq != first+i {
				t.Fatalf("message %d of a stream that begins at %d: %+v", i, first, r)
			}
		}
	}
}
