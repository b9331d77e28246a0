package stream

import (
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/replica"
)

// The leader's estimate misses a value that is still in flight, so the entry itself must be bounded.
func TestTouchesOfOneEntryCopyBoundedBytes(t *testing.T) {
	const key, size = "$KV.b.k", 1 << 20
	w := newStepWorld(t, "memory", retainConfig(1, "1h"))
	w.configure()
	commands := [][]byte{AppendPublish(nil, key, nil, make([]byte, size))}
	for range 100 {
		commands = append(commands, EncodeTouch(key, nil, false))
	}
	results, err := w.s.Apply(replica.Entry{Index: w.Applied().Index + 1, Term: 1}, int64(w.now), commands)
	must(t, err)
	copied := 0
	for _, result := range results[1:] {
		if r := result.(*Result); r.Err == nil {
			_, value := r.Touched()
			copied += len(value)
		} else if r.Err != api.ErrUnavailable {
			t.Fatal(r.Err)
		}
	}
	if copied != touchedBytesMax {
		t.Errorf("the touches returned %d bytes", copied)
	}
	w.apply(commands[1]) // The next entry takes touches again.
}
