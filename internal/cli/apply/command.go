package apply

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/signal"
	"path/filepath"
	"time"

	"github.com/cleatkv/cleat/internal/sys/child"
	"github.com/cleatkv/cleat/internal/sys/logpipe"
)

// warnEvery is the interval at which a reload that is still running is logged.
const warnEvery = 30 * time.Second

// Command is a shell command.
type Command struct {
	Line    string        // "" for none
	Timeout time.Duration // a check needs one; for a reload, 0 means none
}

func (h *Host) env(file string, revision uint64) []string {
	env := []string{"CLEAT_BUCKET=" + h.Bucket, fmt.Sprint("CLEAT_REVISION=", revision)}
	if file != "" {
		env = append(env, "CLEAT_FILE="+file)
	}
	return env
}

func (h *Host) runCommand(ctx context.Context, c Command, stdout *logpipe.Stream, env []string) error {
	cmd := child.Shell(c.Line)
	cmd.Stdout, cmd.Stderr, cmd.Env = stdout.File(), os.Stderr, append(cmd.Environ(), env...)
	run := cmd.Run
	if c.Timeout > 0 {
		run = func() error { return child.Run(ctx, cmd, c.Timeout) }
	}
	switch {
	case h.ReportOutput:
		return capture(cmd, stdout, logpipe.Stderr, run)
	case stdout.Obstructed() || logpipe.Stderr.Obstructed(): // The command's first line would end or block it.
		return errors.Unwrap(capture(cmd, stdout, logpipe.Stderr, run))
	}
	return run()
}

func (h *Host) runCheck(ctx context.Context, candidate string, revision uint64) error {
	candidate, err := filepath.Abs(candidate) // nginx, for one, resolves a relative path elsewhere.
	if err != nil {
		return err
	}
	ctx, stop := signal.NotifyContext(ctx, child.StopSignals...) // A signal must not leave the candidate behind.
	defer stop()
	return h.runCommand(ctx, h.Check, logpipe.Stderr, h.env(candidate, revision))
}

// runReload has no context, because a service must not be left halfway through a restart.
func (h *Host) runReload(revision uint64) error {
	done := make(chan error)
	go func() {
		done <- h.runCommand(context.Background(), h.Exec, logpipe.Stdout, h.env(h.File.Path, revision))
	}()
	for waited := warnEvery; ; waited += warnEvery {
		select {
		case err := <-done:
			return err
		case <-time.After(warnEvery):
			h.Notify("warning: " + stillRunning(waited))
		}
	}
}

func stillRunning(after time.Duration) string {
	return fmt.Sprintf("the command is still running after %s, and blocks later runs; limit it with --exec-timeout", after)
}
