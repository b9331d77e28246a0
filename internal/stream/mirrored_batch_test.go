package stream

import (
	"errors"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
)

func TestMirroredBatchIsAllOrNothing(t *testing.T) {
	w := newWorld(t)
	w.configure(`{"subjects":null,"mirror":{"name":"O"},"discard":"new","max_msgs":3,"max_msgs_per_subject":1}`)
	batch := func(prev uint64, subjects ...string) *api.Error {
		var b []byte
		for _, subj := range subjects {
			b = AppendMirroredMember(b, &Mirrored{Origin: 7, Prev: prev, Seq: prev + 2, Time: int64(prev + 2), Subject: subj})
			prev += 2
		}
		return w.apply(b)[0].Err
	}
	if err := batch(0, "a", "b"); err != nil {
		t.Fatal(err)
	}
	if err := batch(0, "a", "b"); !errors.Is(err, api.ErrWrongLastSequence) {
		t.Fatalf("a repeated batch: %v", err)
	}
	if err := batch(4, "a", "c", "d"); !errors.Is(err, api.ErrStoreFailed) {
		t.Fatalf("a batch whose last member does not fit: %v", err)
	}
	w.wantState(2, 2, 4)
	if err := batch(4, "a", "b", "c", "c"); err != nil {
		t.Fatalf("a batch that fits because it replaces revisions: %v", err)
	}
	w.wantState(3, 6, 12)
}
