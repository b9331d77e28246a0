package logging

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
		q := &queue{onDropped: func(n int) { dropped += n }}
		log := func(n int) { q.do(backlogBytesMax/2, func() { written = append(written, n) }) }

		began, disk := time.Now(), make(chan struct{})
		q.do(1, func() { <-disk })
		for n := range 10 {
			log(n)
		}
		if took := time.Since(began); took != patience {
			t.Errorf("the callers waited for %s", took)
		}
		close(disk)
		q.flush()
		log(10) // It is synchronous again.
		if !slices.Equal(written, []int{0, 1, 2, 10}) || dropped != 7 {
			t.Errorf("wrote %v and dropped %d", written, dropped)
		}
	})
}
