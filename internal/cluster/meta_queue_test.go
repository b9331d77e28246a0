package cluster

import (
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

func TestMetaWindow(t *testing.T) {
	const small, large = 1 << 10, metaLargeBytes + 1
	for name, c := range map[string]struct {
		size                    int
		shared                  bool
		result                  *meta.Result
		err                     error
		first, then, afterPause int // commands in flight
	}{
		"alone":        {small, false, &meta.Result{}, nil, 1024, 1024, 1024},
		"shared":       {small, true, &meta.Result{}, nil, 1024, 64, 64},
		"refused":      {small, true, &meta.Result{Err: api.ErrMaximumStreamsLimit}, nil, 1024, 8, 8},
		"no leader":    {large, true, nil, ErrUnavailable, 1, 2999, 2999},
		"large alone":  {large, false, &meta.Result{}, nil, 1, 1, 1},
		"large shared": {large, true, &meta.Result{}, nil, 1, 0, 1},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				var mu sync.Mutex
				var flying []Waiter
				mw := &metaQueue{shared: func() bool { return c.shared }, propose: func(_ []byte, w Waiter) {
					mu.Lock()
					defer mu.Unlock()
					flying = append(flying, w)
				}}
				expect := func(want int) {
					t.Helper()
					synctest.Wait()
					mu.Lock()
					defer mu.Unlock()
					if len(flying) != want {
						t.Fatalf("%d commands are in flight, want %d", len(flying), want)
					}
				}
				var order []int
				completeAll := func() {
					synctest.Wait()
					mu.Lock()
					all := flying
					flying = nil
					mu.Unlock()
					for _, w := range all {
						w.Done(c.result, c.err)
					}
				}
				command := make([]byte, c.size)
				for i := range 3000 {
					mw.add(command, WaiterFunc(func(any, error) { order = append(order, i) }))
				}
				expect(c.first)
				time.Sleep(10 * time.Millisecond)
				completeAll()
				expect(c.then)
				time.Sleep(metaPauseFactor * 10 * time.Millisecond)
				expect(c.afterPause)
				for range 3000 {
					completeAll()
					time.Sleep(metaPauseMax)
				}
				if len(order) != 3000 || !slices.IsSorted(order) {
					t.Errorf("%d commands completed; in order: %v", len(order), slices.IsSorted(order))
				}
			})
		})
	}
}
