package changelog

import (
	"bytes"
	"fmt"
	"sync"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

func fill(l *Log, n, size int) {
	for range n {
		seq := l.last + 1
		l.Append(&storage.Message{Seq: seq, Time: int64(seq), Subject: fmt.Sprint("k.", seq), Data: bytes.Repeat([]byte{byte(seq)}, size)}, 0, Value)
	}
}

// Busy buckets share what a quiet one leaves, never evict it, and keep most of their share readable.
func TestBudgetIsSharedFairly(t *testing.T) {
	const limit = 1 << 20
	b := NewBudget(limit)
	quiet, busy := b.NewLog(0), []*Log{b.NewLog(0), b.NewLog(0), b.NewLog(0)}
	fill(quiet, 100, 100)
	sizes := []int{10, 1000, 20_000}
	var writers sync.WaitGroup
	for i, l := range busy {
		writers.Go(func() { fill(l, 4*limit/(sizes[i]+entryBytes), sizes[i]) })
	}
	writers.Wait()
	for i, l := range busy {
		fill(l, limit/(sizes[i]+entryBytes), sizes[i])
	}
	if used, _ := b.Usage(); used > limit || used < limit*3/4 {
		t.Errorf("%d of %d bytes are used", used, limit)
	}
	if quiet.Floor() != 1 {
		t.Errorf("the quiet log starts at %d", quiet.Floor())
	}
	for i, l := range busy {
		if kept := int(l.last+1-l.Floor()) * (sizes[i] + entryBytes); kept < limit/6 {
			t.Errorf("values of %d bytes: %d bytes are kept", sizes[i], kept)
		}
		for seq := l.Floor(); seq <= l.last; seq++ {
			m, inside := l.Next(&Selector{}, seq)
			if !inside || m.Seq != seq || m.Subject != fmt.Sprint("k.", seq) || !bytes.Equal(m.Data, bytes.Repeat([]byte{byte(seq)}, sizes[i])) {
				t.Fatalf("revision %d reads as %d %s", seq, m.Seq, m.Subject)
			}
		}
		if _, inside := l.Next(&Selector{}, l.Floor()-1); inside {
			t.Error("an evicted revision is inside the window")
		}
		l.Close()
		fill(l, 1, 1)
	}
	quiet.Reset(500)
	if used, _ := b.Usage(); used != 0 || quiet.Floor() != 501 || quiet.GapFrom() != 101 {
		t.Errorf("%d bytes remain; floor %d, gap from %d", used, quiet.Floor(), quiet.GapFrom())
	}
}

// The index of compacted keys is evicted with the changes that it points to.
func TestOrphansAreBounded(t *testing.T) {
	const limit = 64 << 10
	l := NewBudget(limit).NewLog(0)
	for seq := uint64(1); seq <= 10_000; seq++ {
		key := fmt.Sprint("k.", seq)
		l.Append(&storage.Message{Seq: seq, Subject: key}, 0, Delete)
		l.Remove(Removal{Seq: seq, Subject: key, Oldest: true, Only: true, Newest: seq}, func(Withdrawal) { t.Fatal("a marker is withdrawn") })
	}
	if kept := int(l.last + 1 - l.Floor()); len(l.orphans) != kept || kept == 0 || kept > limit/orphanBytes {
		t.Errorf("%d orphans for %d markers", len(l.orphans), kept)
	}
}

func TestUnwatchedLogStaysShort(t *testing.T) {
	const limit = 1 << 20
	b, name := NewBudget(limit), Name{"A", "KV_b"}
	l := b.NewLog(0)
	l.ShortUntilWatched(name, limit/8)
	b.Watched(Name{"B", "KV_b"})
	fill(l, 10_000, 100)
	if used, _ := b.Usage(); used > limit/8 || used < limit/16 {
		t.Errorf("an unwatched log takes %d bytes", used)
	}
	b.Watched(name)
	from := l.last + 1
	fill(l, 4000, 100)
	if l.Floor() > from {
		t.Errorf("a watcher from revision %d finds that the log starts at %d", from, l.Floor())
	}
}

func TestUnwatchedLogYieldsToLongerArchive(t *testing.T) {
	const short = 64 << 10
	b := NewBudget(1 << 20)
	l := b.NewLog(0)
	l.ShortUntilWatched(Name{}, short)
	used := func(archived uint64) int64 {
		l.SetArchived(archived)
		fill(l, 2000, 100)
		return l.bytes
	}
	small, large := used(short/2), used(10*short)
	b.Watched(Name{})
	if watched := used(10 * short); small < short/2 || large > short/archivedShare || watched <= short {
		t.Errorf("the log has %d bytes beside a small archive, %d beside a large one, and %d once watched", small, large, watched)
	}
}
