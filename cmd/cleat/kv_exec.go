package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"sync"
	"time"

	"github.com/cleatkv/cleat/internal/sys/child"
)

// The pause before a failed command runs again doubles from hookPauseMin to hookPauseMax.
const hookPauseMin, hookPauseMax = time.Second, 30 * time.Second

// hook is the shell command of --exec. It runs beside the watch, so a slow command does not keep a file from being
// updated.
type hook struct {
	line  string // "" for none
	retry bool
}

// during calls follow until a stop signal arrives, and then lets a running command finish. follow calls trigger with
// additional environment variables to request a run. Runs never overlap, and requests during a run cause one more.
func (h hook) during(ctx context.Context, follow func(ctx context.Context, trigger func(env ...string)) error) error {
	var runner sync.WaitGroup
	defer runner.Wait()
	ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
	defer stop() // Before the wait, so that a second SIGTERM ends this process.
	requests := make(chan []string, 1)
	if h.line != "" {
		runner.Go(func() { h.serve(ctx, requests) })
	}
	return interrupted(ctx, follow(ctx, func(env ...string) {
		select {
		case <-requests: // The new request replaces it.
		default:
		}
		requests <- env
	}))
}

func (h hook) serve(ctx context.Context, requests <-chan []string) {
	var env []string
	var retry <-chan time.Time
	var pause time.Duration
	for {
		select {
		case <-ctx.Done():
		case env = <-requests:
			pause = hookPauseMin
		case <-retry:
			pause = min(2*pause, hookPauseMax)
		}
		if retry = nil; ctx.Err() != nil {
			return
		}
		cmd := child.Shell(h.line)
		cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(cmd.Environ(), env...)
		switch err := cmd.Run(); {
		case err == nil, ctx.Err() != nil:
		case h.retry:
			note(fmt.Sprintf("the command failed, and runs again in %s: %v", pause, err))
			retry = time.After(pause)
		default:
			note(fmt.Sprintf("the command failed, and runs again after the next change: %v", err))
		}
	}
}
