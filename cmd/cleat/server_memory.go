package main

import (
	"os"
	"runtime/debug"
	"runtime/metrics"
	"time"
)

// The garbage collector runs when the heap has grown by a percentage of what is alive. Of a small heap
// that is little memory and spares work; with millions of keys it would be as much again as all
// indexes together. So garbage may be as much as what is alive up to garbageFree, then less.
const (
	garbageFree       = 192 << 20
	garbagePercentMin = 20
	garbageLookEvery  = 2 * time.Second

	// A busy server with a small heap would collect many times per second, so it may keep as much garbage as it
	// allocates in half a second, up to these bounds.
	garbageBusyMax    = 32 << 20
	garbagePercentMax = 400
)

// garbagePercent returns the GOGC value for a live heap, given the bytes allocated in the last garbageLookEvery.
func garbagePercent(live, allocated uint64) int {
	live = max(live, 1)
	busy := min(garbagePercentMax, min(allocated/4, garbageBusyMax)*100/live)
	return int(max(busy, min(100, max(garbagePercentMin, garbageFree*100/live))))
}

// boundMemory lets the garbage collector follow the size of the heap, unless GOGC is set, until the
// function returned is called.
func boundMemory() (stop func()) {
	if os.Getenv("GOGC") != "" {
		return func() {}
	}
	ended, done := make(chan struct{}), make(chan struct{})
	go func() {
		defer close(done)
		boundGarbage(ended)
	}()
	return func() {
		close(ended)
		<-done
	}
}

func boundGarbage(stop <-chan struct{}) {
	heap := []metrics.Sample{{Name: "/gc/heap/live:bytes"}, {Name: "/gc/heap/allocs:bytes"}}
	var allocated uint64
	ticker := time.NewTicker(garbageLookEvery)
	defer ticker.Stop()
	for current := 100; ; {
		select {
		case <-stop:
			return
		case <-ticker.C:
		}
		metrics.Read(heap)
		percent := garbagePercent(heap[0].Value.Uint64(), heap[1].Value.Uint64()-allocated)
		allocated = heap[1].Value.Uint64()
		// A change stops the world for a moment, and sets off a collection that is due by it.
		if percent < current-5 || percent > current+5 {
			debug.SetGCPercent(percent)
			current = percent
		}
	}
}
