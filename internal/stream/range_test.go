package stream

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// batching adds storage.BatchLoader and storage.KeyLister to a frozen state, and counts the loads. ListKeys knows the
// time of two messages in three.
type batching struct {
	storage.Frozen
	t              *testing.T
	single, loaded int
	lost           uint64 // a sequence that the index has, but that cannot be loaded
}

func (b *batching) Load(seq uint64) (storage.Message, error) {
	b.single++
	if seq == b.lost {
		return storage.Message{}, storage.ErrNotFound
	}
	return b.Frozen.Load(seq)
}

func (b *batching) LoadBatch(seqs []uint64, fn func(*storage.Message) bool) error {
	if !slices.IsSorted(seqs) {
		b.t.Errorf("the sequences are not ascending: %v", seqs)
	}
	for _, seq := range seqs {
		m, err := b.Frozen.Load(seq)
		b.loaded++
		if err != nil || seq != b.lost && !fn(&m) {
			return err
		}
	}
	return nil
}

func (b *batching) ListKeys(filter, after string, fn func(string, uint64, int64) bool) {
	b.Subjects([]string{filter}, after, func(subject string, s storage.SubjectState) bool {
		m, _ := b.Frozen.Load(s.Last)
		if s.Last%3 == 0 {
			m.Time = 0
		}
		return fn(subject, s.Last, m.Time)
	})
}

func rangeKey(i int) string { return fmt.Sprintf("a.%05d", i) }

// shuffledKeys returns a state whose keys were written in random order.
func shuffledKeys(t *testing.T, keys, valueBytes int) storage.Frozen {
	w := newWorld(t)
	w.configure(`{"max_msgs":-1,"max_bytes":-1,"max_msgs_per_subject":1}`)
	for _, i := range rand.New(rand.NewPCG(1, 2)).Perm(keys) {
		w.apply(AppendPublish(nil, rangeKey(i), nil, make([]byte, valueBytes)))
	}
	held := w.s.Freeze()
	t.Cleanup(held.Release)
	return held
}

// readKeys reads up to limit keys, and checks each message.
func readKeys(t *testing.T, b *batching, q KeyRange, limit int) (n int, err error) {
	t.Helper()
	q.Filters = []string{"a.*"}
	err = eachNewest(b, q, func(m *storage.Message) bool {
		want, _ := b.Frozen.Load(m.Seq)
		if m.Subject != rangeKey(n) || m.Subject != want.Subject || m.Time != want.Time || q.Values && len(m.Data) != len(want.Data) {
			t.Fatalf("%+v: key %d is %s with sequence %d, time %d and %d bytes", q, n, m.Subject, m.Seq, m.Time, len(m.Data))
		}
		n++
		return n < limit
	})
	return n, err
}

func TestRangeBatchesKeepKeyOrder(t *testing.T) {
	const keys = rangeBatchMax + 100
	held := shuffledKeys(t, keys, 1)
	for _, expected := range []int{0, 1, 50, rangeBatchMax + 1, 2 * keys} {
		for _, limit := range []int{1, 50, 51, keys, keys + 1} {
			for _, values := range []bool{false, true} {
				b := &batching{Frozen: held, t: t}
				if n, err := readKeys(t, b, KeyRange{Values: values, Expected: expected}, limit); n != min(limit, keys) || err != nil {
					t.Errorf("expected %d, limit %d: got %d keys, error %v", expected, limit, n, err)
				}
				if b.single > 1 || expected == limit && b.loaded > limit || !values && b.loaded > keys/3 {
					t.Errorf("expected %d, limit %d, values %v: %d loads in batches and %d alone", expected, limit, values, b.loaded, b.single)
				}
			}
		}
	}
}

func TestRangeReadAheadIsBounded(t *testing.T) {
	b := &batching{Frozen: shuffledKeys(t, 20, rangeBatchBytes/4), t: t}
	if n, err := readKeys(t, b, KeyRange{Values: true, Expected: 20}, 20); n != 20 || err != nil || b.loaded != 4 || b.single != 16 {
		t.Errorf("got %d keys with %d loads in batches and %d alone, error %v", n, b.loaded, b.single, err)
	}
}

func TestRangeReportsAMissingMessage(t *testing.T) {
	b := &batching{Frozen: shuffledKeys(t, 20, 1), t: t, lost: 7}
	if _, err := readKeys(t, b, KeyRange{Values: true, Expected: 20}, 20); !errors.Is(err, storage.ErrNotFound) {
		t.Errorf("got error %v", err)
	}
}
