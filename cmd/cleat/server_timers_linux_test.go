//go:build !cgo

package main

import (
	"runtime"
	"syscall"
	"testing"
	"time"

	"golang.org/x/sys/unix"
)

func TestRelaxTimers(t *testing.T) {
	set := func(slack time.Duration) {
		if _, _, e := syscall.AllThreadsSyscall(syscall.SYS_PRCTL, unix.PR_SET_TIMERSLACK, uintptr(slack), 0); e != 0 {
			t.Fatal(e)
		}
	}
	defer set(timerSlack())
	defer runtime.GOMAXPROCS(runtime.GOMAXPROCS(0))
	runtime.LockOSThread() // relaxTimers runs on another thread, and must reach this one.
	defer runtime.UnlockOSThread()
	for _, c := range []struct {
		processors   int
		before, want time.Duration
	}{
		{2, kernelTimerSlack, serverTimerSlack},
		{2, 10 * time.Microsecond, 10 * time.Microsecond},
		{1, kernelTimerSlack, kernelTimerSlack},
	} {
		runtime.GOMAXPROCS(c.processors)
		set(c.before)
		done := make(chan struct{})
		go func() {
			relaxTimers()
			close(done)
		}()
		<-done
		if got := timerSlack(); got != c.want {
			t.Errorf("with %d processors, a slack of %v became %v, want %v", c.processors, c.before, got, c.want)
		}
	}
}
