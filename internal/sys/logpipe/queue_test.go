package logpipe

import (
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestStalledOutputBlocksNobody(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var written []int
		dropped := 0
		q := &Queue{OnDropped: func(n int) { dropped += n }}
		log := func(n int) { q.Do(backlogBytesMax/2, func() { written = append(written, n) }) }

		began, disk := time.Now(), make(chan struct{})
		q.Do(1, func() { <-disk })
		for n := range 10 {
			log(n)
		}
		if took := time.Since(began); took != patience {
			t.Errorf("the callers waited for %s", took)
		}
		close(disk)
		q.Flush()
		log(10) // It is synchronous again.
		if !slices.Equal(written, []int{0, 1, 2, 10}) || dropped != 7 {
			t.Errorf("wrote %v and dropped %d", written, dropped)
		}
	})
}

func TestFlushWaitsOnlyForAReader(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		q, written, never := new(Queue), 0, make(chan struct{})
		defer close(never)
		for range 20 {
			q.Do(1, func() {
				time.Sleep(readerPatience / 2)
				written++
			})
		}
		q.FlushWhileRead()
		if written != 20 {
			t.Errorf("a slow reader got %d of 20 entries", written)
		}
		began := time.Now()
		q.Do(1, func() { <-never })
		q.FlushWhileRead()
		if took := time.Since(began); took != readerPatience {
			t.Errorf("a stalled reader delayed the end by %s", took)
		}
	})
}
