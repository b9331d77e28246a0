package mirror

import (
	"slices"
	"testing"

	"github.com/cleatkv/cleat/internal/storage"
)

// tailOrigin is an origin that a remote reader pages through.
type tailOrigin struct {
	seqs    []uint64
	last    uint64
	visited int // by counts
	q       PageRequest
}

func newTailOrigin(msgs int) *tailOrigin {
	o := &tailOrigin{q: PageRequest{From: 1}}
	o.write(msgs)
	return o
}

// write stores n messages, and leaves a hole before each.
func (o *tailOrigin) write(n int) {
	for range n {
		o.last += 2
		o.seqs = append(o.seqs, o.last)
	}
}

func (o *tailOrigin) tail(from uint64) []uint64 {
	i, _ := slices.BinarySearch(o.seqs, from)
	return o.seqs[i:]
}

// read takes the next page, and returns the reported and the true number of messages after it.
func (o *tailOrigin) read(t *testing.T) (reported, actual int) {
	t.Helper()
	pg := page{through: o.last}
	rest := o.tail(o.q.From)
	pg.msgs = make([]storage.Message, min(len(rest), pageMsgsMax))
	if len(pg.msgs) == pageMsgsMax {
		pg.through = rest[pageMsgsMax-1]
	}
	count, err := o.q.countTail(&pg, o.last, func(from uint64) (uint64, error) {
		o.visited += len(o.tail(from))
		return uint64(len(o.tail(from))), nil
	})
	if err != nil {
		t.Fatal(err)
	}
	o.q = PageRequest{From: pg.through + 1, Tail: &count}
	return int(count.Msgs), len(o.tail(o.q.From))
}

func TestCatchUpCountsEachMessageAboutOnce(t *testing.T) {
	const msgs = 200_000
	o := newTailOrigin(msgs)
	for reported, actual := o.read(t); ; reported, actual = o.read(t) {
		if reported != actual {
			t.Fatalf("%d messages are reported, want %d", reported, actual)
		}
		if actual == 0 {
			break
		}
		o.write(10)
	}
	if o.visited > 2*msgs {
		t.Errorf("the counts visited %d messages of %d", o.visited, msgs)
	}
}

func TestCarriedCountEnds(t *testing.T) {
	for name, change := range map[string]func(*tailOrigin){
		"the origin is purged":     func(o *tailOrigin) { o.seqs = nil },
		"the reader starts over":   func(o *tailOrigin) { o.q.From = 1 },
		"a lagging replica serves": func(o *tailOrigin) { o.seqs, o.last = o.seqs[:10_000], o.seqs[9_999] },
		"the keys are overwritten": func(o *tailOrigin) { o.seqs = nil; o.write(20_000) },
	} {
		o := newTailOrigin(20_000)
		o.read(t)
		o.read(t)
		change(o)
		if reported, actual := o.read(t); reported != actual {
			t.Errorf("%s: %d messages are reported, want %d", name, reported, actual)
		}
	}
}
