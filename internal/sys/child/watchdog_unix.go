//go:build unix

package child

import (
	"encoding/gob"
	"errors"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"
)

// startOrder is the first message to the watchdog. Each later message is a new deadline.
type startOrder struct {
	Path       string
	Args, Env  []string
	OwnGroup   bool
	Foreground bool
	Deadline   time.Duration // see sharedTime
}

// report is a message from the watchdog. The first has PID or Errno.
type report struct {
	PID   int
	Errno syscall.Errno

	Exited    bool // the command has exited with Status
	Status    syscall.WaitStatus
	Childless bool
}

// Watchdog is the main function of a Job's helper processes. Its argument is witnessArg, or the descriptor of the socket
// to the parent.
func Watchdog(arg string) {
	// Catch the signals instead of ignoring them, because the command would inherit an ignored signal.
	signals := make(chan os.Signal, len(JobSignals))
	signal.Notify(signals, JobSignals...)
	if arg == witnessArg {
		runWitness(signals)
	} else if fd, err := strconv.Atoi(arg); err == nil {
		syscall.CloseOnExec(fd)
		supervise(os.NewFile(uintptr(fd), "parent"))
	}
}

// supervise starts the command, and kills the job at the deadline or when the parent dies.
func supervise(parent *os.File) {
	orders, reports := gob.NewDecoder(parent), gob.NewEncoder(parent)
	var start startOrder
	if orders.Decode(&start) != nil {
		return
	}
	runtime.LockOSThread() // The command is signaled when the thread that started it exits.
	becomeSubreaper()
	pid, err := start.run()
	if err != nil {
		errno := syscall.EINVAL
		errors.As(err, &errno)
		_ = reports.Encode(report{Errno: errno}) // The parent may have died.
		return
	}
	_, _ = syscall.Setsid() // Leave the parent's group, which may be killed or stopped. This process does not lead it.
	_ = reports.Encode(report{PID: pid})
	childless := make(chan struct{})
	go func() {
		defer close(childless)
		reap(pid, reports)
	}()
	deadlines := make(chan time.Duration)
	go func() {
		defer close(deadlines)
		for d := time.Duration(0); orders.Decode(&d) == nil; {
			deadlines <- d
		}
	}()

	const backlogWait = 10 * time.Millisecond // After this process was paused, newer deadlines may be waiting in the socket.
	for deadline, ok := start.Deadline, true; ok; {
		select {
		case deadline, ok = <-deadlines:
		case <-time.After(max(deadline-monotonic(), backlogWait)):
			ok = false
		}
	}
	job := tree{root: os.Getpid(), command: pid, ownGroup: start.OwnGroup}
	for pause, left := time.Millisecond, true; left; pause = min(2*pause, time.Second) {
		job.signal(syscall.SIGKILL, everyProcess)
		select {
		case <-childless:
			left = false
		case <-time.After(pause):
		}
	}
	for range deadlines { // Wait for the parent to close the socket, because it treats an earlier exit as a crash.
	}
}

func (o *startOrder) run() (pid int, err error) {
	if monotonic() >= o.Deadline {
		return 0, syscall.ETIMEDOUT
	}
	attr := &syscall.SysProcAttr{Setpgid: o.OwnGroup, Foreground: o.Foreground}
	exitWithParent(attr)
	if o.Foreground {
		tty, err := os.Open("/dev/tty")
		if err != nil {
			return 0, err
		}
		defer tty.Close()
		attr.Ctty = int(tty.Fd())
	}
	process := &syscall.ProcAttr{Env: o.Env, Files: []uintptr{0, 1, 2}, Sys: attr}
	if pid, err = syscall.ForkExec(o.Path, o.Args, process); errors.Is(err, syscall.ENOEXEC) {
		// As for execvp and flock, an executable file without "#!" is a shell script.
		return syscall.ForkExec("/bin/sh", append([]string{"sh", o.Path}, o.Args[1:]...), process)
	}
	return pid, err
}

// reap waits for children until none is left. Reports are dropped if the parent has died.
func reap(command int, reports *gob.Encoder) {
	for {
		var status syscall.WaitStatus
		switch pid, err := syscall.Wait4(-1, &status, 0, nil); {
		case errors.Is(err, syscall.EINTR):
		case err != nil:
			_ = reports.Encode(report{Childless: true})
			return
		case pid == command:
			command = 0
			_ = reports.Encode(report{Exited: true, Status: status})
		}
	}
}

// sharedTime converts t to a clock that all processes of the host share.
func sharedTime(t time.Time) time.Duration {
	now := monotonic() // Read this clock first, so that a pause between the two readings makes the result earlier.
	return now + time.Until(t)
}

func monotonic() time.Duration {
	var now unix.Timespec
	_ = unix.ClockGettime(unix.CLOCK_MONOTONIC, &now) // Every supported system has this clock.
	return time.Duration(now.Nano())
}
