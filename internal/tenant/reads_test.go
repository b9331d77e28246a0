package tenant

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/broker"
)

const testReadLimit = 1 << 20

func newReadPool() *ReadPool {
	p := new(ReadPool)
	p.SetLimit(testReadLimit)
	return p
}

// flood holds reads until one is refused, and returns their number.
func flood(b *Backlog, out *broker.Batch) (admitted int) {
	for ; b.Admit(out, readOverhead); admitted++ {
		b.Hold(readOverhead)
	}
	return admitted
}

func TestStalledBacklogPausesItsClientOnce(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b, out, began := &Backlog{Pool: newReadPool()}, &broker.Batch{MayBlock: true}, time.Now()
		if n := flood(b, out); n != testReadLimit/2/readOverhead {
			t.Errorf("admitted %d reads", n)
		}
		b.Release(readOverhead, false)
		flood(b, out)
		if paused := time.Since(began); paused != readStalledAfter {
			t.Errorf("the client was paused for %s", paused)
		}
	})
}

func TestSlowBacklogRefusesNothing(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const reads = 5000
		b, waiting := &Backlog{Pool: newReadPool()}, make(chan struct{}, reads)
		go func() {
			defer close(waiting)
			for i := range reads {
				if !b.Admit(&broker.Batch{MayBlock: true}, readOverhead) {
					t.Errorf("read %d was refused", i)
					return
				}
				b.Hold(readOverhead)
				waiting <- struct{}{}
			}
		}()
		for range waiting {
			time.Sleep(20 * time.Millisecond)
			if !b.Admit(nil, readOverhead) {
				t.Error("no room is left for a read that cannot be paused")
			}
			b.Release(readOverhead, true)
		}
	})
}

func TestReadPoolBoundsAllBacklogs(t *testing.T) {
	const buckets = 500
	p := newReadPool()
	for i := range buckets {
		if n := flood(&Backlog{Pool: p}, nil); n < readBytesMin/readOverhead {
			t.Fatalf("bucket %d could hold only %d reads", i, n)
		}
	}
	if total := p.total.Load(); total > 2*testReadLimit+buckets*readBytesMin {
		t.Errorf("the pool holds %d bytes", total)
	}
	if (&Backlog{Pool: p}).Admit(nil, testReadLimit) {
		t.Error("a full pool admits a large request")
	}
	if !(&Backlog{Pool: newReadPool()}).Admit(nil, 2*testReadLimit) {
		t.Error("an empty pool refuses a large request")
	}
}
