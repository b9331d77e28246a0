package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strings"
	"sync"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// The pause before a failed command runs again doubles from hookPauseMin to hookPauseMax.
const hookPauseMin, hookPauseMax = time.Second, 30 * time.Second

// hook is the shell command of --exec. It runs beside the watch, so a slow command does not keep a file from being
// updated.
type hook struct {
	line    string // "" for none
	retry   bool
	timeout time.Duration // 0 for none
}

// hookReportAfter is the interval at which a command that is still running is reported.
const hookReportAfter = 30 * time.Second

func (h *hook) addFlags(cmd *cobra.Command, usage string) {
	cmd.Flags().StringVar(&h.line, "exec", "", usage)
	cmd.Flags().Var(cli.NewDuration(&h.timeout, 0), "exec-timeout", "stop the --exec command after this long, which counts as a failure (default: no limit)")
}

func (h hook) checkFlags(cmd *cobra.Command) error {
	switch execs := cmd.Flags().Changed("exec"); {
	case execs && strings.TrimSpace(h.line) == "":
		return cli.Usagef("--exec needs a command")
	case !execs && cmd.Flags().Changed("exec-timeout"):
		return cli.Usagef("--exec-timeout requires --exec")
	case h.timeout < 0:
		return cli.Usagef("--exec-timeout cannot be negative")
	}
	return nil
}

// hookRequest asks for a run of the command.
type hookRequest struct {
	env  []string    // additional environment variables
	done func(error) // receives the result of each attempt, unless a later request replaces this one first
}

// during calls follow until a stop signal arrives, and then lets a running command finish. follow calls trigger to
// request a run. Runs never overlap, and requests during a run cause one more. Without a command, each succeeds at once.
func (h hook) during(ctx context.Context, follow func(ctx context.Context, trigger func(hookRequest)) error) error {
	var runner sync.WaitGroup
	defer runner.Wait()
	ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
	defer stop() // Before the wait, so that a second SIGTERM ends this process.
	requests := make(chan hookRequest, 1)
	if h.line != "" {
		runner.Go(func() { h.serve(ctx, requests) })
	}
	return interrupted(ctx, follow(ctx, func(request hookRequest) {
		if h.line == "" {
			request.done(nil)
			return
		}
		select {
		case <-requests: // The new request replaces it.
		default:
		}
		requests <- request
	}))
}

func (h hook) serve(ctx context.Context, requests <-chan hookRequest) {
	var request hookRequest
	var retry <-chan time.Time
	var pause time.Duration
	for {
		select {
		case <-ctx.Done():
		case request = <-requests:
			pause = hookPauseMin
		case <-retry:
			pause = min(2*pause, hookPauseMax)
		}
		if retry = nil; ctx.Err() != nil {
			return
		}
		err := h.run(request.env)
		if err == nil || ctx.Err() == nil { // The stop signal may have ended the command too.
			request.done(err)
		}
		switch {
		case err == nil, ctx.Err() != nil:
		case h.retry:
			note(fmt.Sprintf("the command failed, and runs again in %s: %v", pause, err))
			retry = time.After(pause)
		default:
			note(fmt.Sprintf("the command failed, and runs again after the next change: %v", err))
		}
	}
}

func (h hook) run(env []string) error {
	cmd := child.Shell(h.line)
	cmd.Stdout, cmd.Stderr, cmd.Env = os.Stdout, os.Stderr, append(cmd.Environ(), env...)
	done := make(chan error)
	go func() {
		if h.timeout > 0 {
			done <- child.Run(context.Background(), cmd, h.timeout)
		} else {
			done <- cmd.Run()
		}
	}()
	for waited := hookReportAfter; ; waited += hookReportAfter {
		select {
		case err := <-done:
			return err
		case <-time.After(hookReportAfter):
			note(fmt.Sprintf("warning: the command is still running after %s, and blocks later runs; limit it with --exec-timeout", waited))
		}
	}
}
