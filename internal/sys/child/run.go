package child

import (
	"context"
	"fmt"
	"os/exec"
	"time"
)

// stopGrace is how long Run waits after each signal.
const stopGrace = 2 * time.Second

// Run runs a command in its own process group. After the timeout, or when ctx ends, the group gets SIGTERM and then
// SIGKILL.
func Run(ctx context.Context, cmd *exec.Cmd, timeout time.Duration) error {
	ctx, cancel := context.WithTimeoutCause(ctx, timeout, fmt.Errorf("timed out after %s", timeout))
	defer cancel()
	Detach(cmd)
	if err := cmd.Start(); err != nil {
		return err
	}
	var err error
	exited := make(chan struct{})
	go func() {
		err = cmd.Wait()
		close(exited)
	}()
	select {
	case <-exited:
		return err
	case <-ctx.Done():
	}
	for _, kill := range []bool{false, true} {
		stopGroup(cmd.Process, kill)
		select {
		case <-exited:
		case <-time.After(stopGrace): // Even SIGKILL does not end a process of another user, or one in a hung mount.
		}
	}
	return context.Cause(ctx)
}
