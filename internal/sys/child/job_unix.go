//go:build unix

package child

import (
	"encoding/gob"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"os/signal"
	"slices"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// Job is a command and its descendants, with a deadline. The command's parent is a watchdog process, which kills the
// job when the deadline passes or this process dies. The deadline therefore holds even if this process is killed or
// paused.
//
// On Linux the watchdog is a subreaper, so no descendant can escape it. At a terminal, the command stays in this
// process's group and shares the terminal with the rest of its pipeline. Other systems can track only a process group,
// so there the command always gets its own, which becomes the terminal's foreground group.
//
// A Job belongs to one goroutine.
type Job struct {
	watchdog *exec.Cmd
	socket   *os.File
	orders   *gob.Encoder
	tree     tree
	witness  *witness // nil unless the command is in this process's group
	terminal *os.File // nil unless the command took the foreground from this process
	aborted  bool

	exited    chan struct{}
	status    syscall.WaitStatus // valid after exited is closed
	childless atomic.Bool        // the watchdog has reaped its last child
	orphaned  atomic.Bool        // the watchdog has died
}

// StartJob starts a command with this process's standard streams. It uses only the Path, Args and environment of cmd.
// The caller must close the job.
func StartJob(cmd *exec.Cmd, deadline time.Time) (_ *Job, err error) {
	j := &Job{exited: make(chan struct{})}
	defer func() {
		if err != nil {
			j.Close()
		}
	}()
	start := startOrder{Path: cmd.Path, Args: cmd.Args, Env: cmd.Environ(), OwnGroup: true, Deadline: sharedTime(deadline)}
	if tty, err := os.Open("/dev/tty"); err == nil {
		// Ctrl-Z would stop the caller's renewals, and the watchdog would kill the job. The command inherits this setting.
		signal.Ignore(syscall.SIGTSTP)
		if owner, err := unix.IoctlGetInt(int(tty.Fd()), unix.TIOCGPGRP); err == nil && !hasSubreaper && owner == ownGroup() {
			j.terminal, start.Foreground = tty, true
		} else {
			start.OwnGroup = !hasSubreaper
			tty.Close()
		}
	}
	if !start.OwnGroup {
		if j.witness, err = startWitness(); err != nil {
			return nil, fmt.Errorf("cannot start the watchdog: %w", err)
		}
	}
	becomeSubreaper() // If the watchdog is killed, this process inherits the job.
	j.tree.unrelated = descendants(os.Getpid(), nil)
	if err := j.startWatchdog(); err != nil {
		return nil, fmt.Errorf("cannot start the watchdog: %w", err)
	}
	reports := gob.NewDecoder(j.socket)
	var started report
	if err = j.orders.Encode(start); err == nil {
		err = reports.Decode(&started)
	}
	switch {
	case err != nil:
		return nil, fmt.Errorf("the watchdog did not start the command: %w", err)
	case started.Errno != 0:
		return nil, &fs.PathError{Op: "exec", Path: cmd.Path, Err: started.Errno}
	}
	j.tree.root, j.tree.command, j.tree.ownGroup = j.watchdog.Process.Pid, started.PID, start.OwnGroup
	go j.receive(reports)
	return j, nil
}

// helper returns the command that runs this executable as a helper process.
func helper(arg string) (*exec.Cmd, error) {
	exe, err := executable()
	if err != nil {
		return nil, err
	}
	return &exec.Cmd{Path: exe, Args: []string{os.Args[0], WatchdogArg, arg}}, nil
}

func (j *Job) startWatchdog() error {
	// The watchdog inherits its end of the socket under the same descriptor number. exec.Cmd.ExtraFiles would overwrite
	// descriptor 3, which the user may have opened for the command.
	fds, err := syscall.Socketpair(syscall.AF_UNIX, syscall.SOCK_STREAM, 0)
	if err != nil {
		return err
	}
	defer func() { _ = syscall.Close(fds[1]) }()
	syscall.CloseOnExec(fds[0])
	j.socket = os.NewFile(uintptr(fds[0]), "watchdog")
	j.orders = gob.NewEncoder(j.socket)
	cmd, err := helper(strconv.Itoa(fds[1]))
	if err != nil {
		return err
	}
	cmd.Stdin, cmd.Stdout, cmd.Stderr = os.Stdin, os.Stdout, os.Stderr
	if err := cmd.Start(); err != nil {
		return err
	}
	j.watchdog = cmd
	return nil
}

// receive records the watchdog's reports until it exits.
func (j *Job) receive(reports *gob.Decoder) {
	exited := false
	for {
		var r report
		if reports.Decode(&r) != nil {
			break
		}
		if r.Exited {
			j.status, exited = r.Status, true
			close(j.exited)
		}
		j.childless.Store(r.Childless)
	}
	j.orphaned.Store(true)
	if !exited {
		close(j.exited)
	}
}

// Extend replaces the deadline.
func (j *Job) Extend(deadline time.Time) {
	_ = j.orders.Encode(sharedTime(deadline)) // If the watchdog has died, receive notices it.
}

// Exited is closed when the command has exited, or the watchdog has died. Other processes of the job may still run.
func (j *Job) Exited() <-chan struct{} { return j.exited }

// Result returns the command's exit code, or 128 plus the signal that ended it, as a shell does. It fails if the
// watchdog has died. Call it after Exited is closed.
func (j *Job) Result() (int, error) {
	switch {
	case j.orphaned.Load():
		return 0, errors.New("the watchdog process was killed, so the command was stopped")
	case j.status.Signaled():
		return 128 + int(j.status.Signal()), nil
	}
	return j.status.ExitStatus(), nil
}

// Signaled reports whether a signal ended the command. Call it after Exited is closed.
func (j *Job) Signaled() bool { return j.status.Signaled() }

// Abort makes Terminate, Kill and Running include the job's daemons, which are the processes that have left its
// session. Without Abort, daemons survive the job.
func (j *Job) Abort() { j.aborted = true }

// Forward passes on a signal that this process has received. SIGUSR1 and SIGUSR2 go to the command alone, because they
// would kill the processes that do not expect them.
func (j *Job) Forward(sig os.Signal) {
	number, _ := sig.(syscall.Signal)
	delivered := j.witness != nil && j.witness.saw(number)
	if number == syscall.SIGUSR1 || number == syscall.SIGUSR2 {
		select {
		case <-j.exited: // The process ID may have been reused.
		default:
			if !delivered {
				_ = syscall.Kill(j.tree.command, number) // It may have exited.
			}
		}
		return
	}
	j.current().signal(number, func(p process) bool { return !p.daemon() && (!delivered || p.group != ownGroup()) })
}

// Terminate sends SIGTERM to the job's processes, and resumes those that are stopped.
func (j *Job) Terminate() {
	j.current().signal(syscall.SIGTERM, j.counts)
	j.current().signal(syscall.SIGCONT, j.counts)
}

// Kill sends SIGKILL to the job's processes. Repeat it until Running returns false, because a process may
// fork meanwhile.
func (j *Job) Kill() { j.current().signal(syscall.SIGKILL, j.counts) }

func (j *Job) counts(p process) bool { return j.aborted || !p.daemon() }

// Running reports whether a process of the job is left.
func (j *Job) Running() bool {
	t := j.current()
	switch {
	case !hasSubreaper:
		return syscall.Kill(-t.command, 0) == nil
	case j.childless.Load():
		return false
	case j.aborted && !j.orphaned.Load():
		return true
	}
	// A scan of /proc is not atomic, so it can miss a process that forks and exits. Report that the job has ended only
	// if two scans agree. An empty scan proves nothing while the watchdog still has children.
	all := t.processes()
	return len(all) == 0 && !j.orphaned.Load() || slices.ContainsFunc(all, j.counts) || !slices.Equal(all, t.processes())
}

// current returns the job's process tree.
func (j *Job) current() tree {
	t := j.tree
	if j.orphaned.Load() {
		t.root = os.Getpid()
	}
	return t
}

// Close ends the helper processes without stopping the job. If the command took the terminal, this process becomes the
// foreground job again.
func (j *Job) Close() {
	if j.watchdog != nil {
		_ = j.watchdog.Process.Kill() // It may have exited.
		_ = j.watchdog.Wait()
	}
	if j.socket != nil {
		j.socket.Close()
	}
	if j.witness != nil {
		j.witness.stop()
	}
	if j.terminal != nil {
		signal.Ignore(syscall.SIGTTOU)
		_ = unix.IoctlSetPointerInt(int(j.terminal.Fd()), unix.TIOCSPGRP, ownGroup()) // The terminal may be gone.
		j.terminal.Close()
	}
}
