package main

import (
	"log/slog"
	"runtime/debug"
	"testing"

	"github.com/KimMachineGun/automemlimit/memlimit"
)

func TestDeriveMemoryLimit(t *testing.T) {
	before := debug.SetMemoryLimit(-1)
	for _, tt := range []struct {
		env    string
		cgroup memlimit.Provider
		want   int64
	}{
		{"", memlimit.Limit(100 << 30), 85 << 30},
		{"off", memlimit.Limit(100 << 30), before},
		{"", func() (uint64, error) { return 0, memlimit.ErrNoLimit }, before},
	} {
		t.Setenv("GOMEMLIMIT", tt.env)
		deriveMemoryLimit(tt.cgroup, slog.New(slog.DiscardHandler))
		if got := debug.SetMemoryLimit(before); got != tt.want {
			t.Errorf("GOMEMLIMIT=%s: the limit is %d, want %d", tt.env, got, tt.want)
		}
	}
}
