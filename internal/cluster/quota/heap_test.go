package quota

import (
	"log/slog"
	"strings"
	"testing"
)

type memoryStores struct {
	stores
	held int64
}

func (s *memoryStores) Held() Bytes { return Bytes{Memory: s.held} }

func TestMemoryStreamsStayBelowTheProcessLimit(t *testing.T) {
	var (
		s      memoryStores
		heap   Heap
		maxMem int64
	)
	l := NewLedger(Options{
		Stores: &s, Heap: func() Heap { return heap }, Limits: func() (int64, int64) { return maxMem, -1 },
		Logger: slog.New(slog.DiscardHandler),
	})
	const plenty = 5000
	for _, step := range []struct {
		name               string
		heap               Heap
		held, maxMem, want int64
	}{
		{"no limit", Heap{0, 900, 1}, 0, -1, plenty},
		{"empty", Heap{1000, 10, 2}, 0, -1, 750},
		{"indexes count", Heap{1000, 800, 3}, 400, -1, 50},
		{"full", Heap{1000, 850, 4}, 450, -1, 0},
		{"a delete needs no collection", Heap{1000, 850, 4}, 250, -1, 200},
		{"a collection before a delete", Heap{1000, 650, 5}, 20, -1, 430},
		{"a small bucket on a crowded server", Heap{1000, 990, 6}, 20, -1, 80},
		{"max_mem overrides", Heap{1000, 990, 7}, 900, 1 << 30, plenty},
	} {
		heap, s.held, maxMem = step.heap, step.held, step.maxMem
		l.countHeap()
		var admitted int64
		for admitted < plenty && l.AdmitHeap(10) {
			admitted += 10
		}
		if admitted != step.want {
			t.Errorf("%s: admitted %d bytes, want %d", step.name, admitted, step.want)
		}
	}
}

// The official Helm chart sets max_memory_store: 0.
func TestUnusedStorageHasNotReachedItsLimit(t *testing.T) {
	var s memoryStores
	var log strings.Builder
	l := NewLedger(Options{Stores: &s, Limits: func() (int64, int64) { return 0, 0 }, Logger: slog.New(slog.NewTextHandler(&log, nil))})
	for _, s.held = range []int64{0, 1} {
		l.CountHeld()
		if strings.Contains(log.String(), "Storage limit reached") != (s.held > 0) {
			t.Errorf("with %d bytes stored, the log is %q", s.held, &log)
		}
	}
}
