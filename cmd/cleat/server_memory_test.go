package main

import "testing"

func TestGarbagePercent(t *testing.T) {
	for live, want := range map[uint64]int{0: 100, 50 << 20: 100, 192 << 20: 100, 384 << 20: 50, 600 << 20: 32, 8 << 30: 20} {
		if got := garbagePercent(live, 0); got != want {
			t.Errorf("%d MiB alive: %d %% of garbage, want %d", live>>20, got, want)
		}
	}
	for live, want := range map[uint64]int{1 << 20: 400, 16 << 20: 200, 50 << 20: 100, 8 << 30: 20} {
		if got := garbagePercent(live, 1<<30); got != want {
			t.Errorf("busy, with %d MiB alive: %d %% of garbage, want %d", live>>20, got, want)
		}
	}
}
