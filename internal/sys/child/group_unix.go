//go:build unix

package child

import (
	"bufio"
	"fmt"
	"io"
	"os"
	"os/exec"
	"os/signal"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Group is a command in its own process group, with a deadline. A watchdog process kills the group when the deadline
// passes or this process dies, so the deadline holds even if this process is killed or paused.
type Group struct {
	watchdog *exec.Cmd
	orders   io.WriteCloser // lines of "PGID DEADLINE" to the watchdog

	cmd      *exec.Cmd
	exited   chan struct{}
	terminal bool // the group is in the foreground of the terminal
}

// NewGroup starts the watchdog, which is this executable with the argument WatchdogArg. The caller must close the group.
func NewGroup() (*Group, error) {
	exe, err := os.Executable()
	if err != nil {
		return nil, fmt.Errorf("cannot start the watchdog: %w", err)
	}
	if _, err := os.Stat("/proc/self/exe"); err == nil {
		exe = "/proc/self/exe" // An upgrade may have replaced the file.
	}
	g := &Group{watchdog: exec.Command(exe, WatchdogArg), exited: make(chan struct{})}
	g.watchdog.Args[0] = os.Args[0]
	// The watchdog runs in its own session, so that it does not receive signals sent to this process's group.
	g.watchdog.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
	if g.orders, err = g.watchdog.StdinPipe(); err == nil {
		err = g.watchdog.Start()
	}
	if err != nil {
		return nil, fmt.Errorf("cannot start the watchdog: %w", err)
	}
	return g, nil
}

// Start starts the command. If this process is the terminal's foreground job, the command takes its place, so that it
// can read input.
func (g *Group) Start(cmd *exec.Cmd, deadline time.Time) error {
	cmd.SysProcAttr = &syscall.SysProcAttr{Setpgid: true}
	exitWithParent(cmd.SysProcAttr)
	if owner, err := unix.IoctlGetInt(0, unix.TIOCGPGRP); err == nil && owner == syscall.Getpgrp() {
		g.terminal, cmd.SysProcAttr.Foreground = true, true
		// Ignore SIGTSTP, a setting that the command inherits. If Ctrl-Z suspended the command, no shell could resume
		// it.
		signal.Ignore(syscall.SIGTSTP)
	}
	if err := cmd.Start(); err != nil {
		return err
	}
	g.cmd = cmd
	g.Extend(deadline)
	go func() {
		defer close(g.exited)
		_ = cmd.Wait() // ExitCode reports the outcome.
	}()
	return nil
}

// Extend replaces the deadline.
func (g *Group) Extend(deadline time.Time) {
	now := monotonic() // Read this clock first, so that a pause between the two readings makes the deadline earlier.
	fmt.Fprintln(g.orders, g.cmd.Process.Pid, int64(now+time.Until(deadline)))
}

// Exited is closed when the command has exited. Its children may still run.
func (g *Group) Exited() <-chan struct{} { return g.exited }

// ExitCode returns the command's exit code, or 128 plus the signal that ended it, as a shell does.
func (g *Group) ExitCode() int {
	if status, ok := g.cmd.ProcessState.Sys().(syscall.WaitStatus); ok && status.Signaled() {
		return 128 + int(status.Signal())
	}
	return g.cmd.ProcessState.ExitCode()
}

// Signal sends a signal to every process of the group.
func (g *Group) Signal(sig os.Signal) {
	if number, ok := sig.(syscall.Signal); ok {
		_ = syscall.Kill(-g.cmd.Process.Pid, number) // The group may be empty.
	}
}

// Stop sends SIGTERM to the group, and SIGKILL to the processes that remain at the deadline.
func (g *Group) Stop(deadline time.Time) {
	g.Signal(syscall.SIGTERM)
	for syscall.Kill(-g.cmd.Process.Pid, 0) == nil {
		if !time.Now().Before(deadline) {
			g.Signal(syscall.SIGKILL)
			break
		}
		time.Sleep(min(10*time.Millisecond, time.Until(deadline)))
	}
	_ = g.cmd.Process.Kill() // In case the command itself has left the group.
	<-g.exited
}

// Close kills the watchdog process. If the command had the terminal, this process becomes the foreground job again.
func (g *Group) Close() {
	_ = g.watchdog.Process.Kill() // It may have exited.
	_ = g.watchdog.Wait()
	if g.terminal {
		signal.Ignore(syscall.SIGTTOU)
		_ = unix.IoctlSetPointerInt(0, unix.TIOCSPGRP, syscall.Getpgrp()) // The terminal may be gone.
	}
}

// Watchdog is the main function of the watchdog process.
func Watchdog() {
	signal.Ignore(StopSignals...)
	type order struct {
		group    int
		deadline time.Duration
	}
	orders := make(chan order)
	go func() {
		defer close(orders)
		for lines := bufio.NewScanner(os.Stdin); lines.Scan(); {
			var o order
			if _, err := fmt.Sscan(lines.Text(), &o.group, &o.deadline); err == nil && o.group > 1 {
				orders <- o
			}
		}
	}()
	const backlogWait = 10 * time.Millisecond // After a slow start, later deadlines are waiting in the pipe.
	current, ok := <-orders
	for ok {
		var next order
		select {
		case next, ok = <-orders:
		case <-time.After(max(current.deadline-monotonic(), backlogWait)):
			ok = false
		}
		if !ok {
			_ = syscall.Kill(-current.group, syscall.SIGKILL) // The group may be empty.
		}
		current = next
	}
}

// monotonic reads a clock that all processes of the host share.
func monotonic() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // Every supported system has this clock.
	return time.Duration(now.Nano())
}

// Shell returns a command that runs a command line in the system's shell.
func Shell(line string) *exec.Cmd { return exec.Command("/bin/sh", "-c", line) }
