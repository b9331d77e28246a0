//go:build linux

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"runtime"
	"strconv"
	"strings"
	"syscall"
	"time"

	"github.com/cleatkv/cleat/test/process"
)

// server is a running server process.
type server struct{ *process.Program }

// startServer starts a server that the kernel kills when this program ends. syncDelay is added to each of its fsyncs.
func startServer(args []string, dir, log string, syncDelay time.Duration) (s server, err error) {
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Dir, cmd.SysProcAttr = dir, &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan struct{})
	go func() {
		runtime.LockOSThread() // Pdeathsig fires when the forking thread ends. It ends with this goroutine; see delaySyncs.
		if syncDelay > 0 {
			err = delaySyncs(syncDelay)
		}
		if err != nil {
			close(started)
			return
		}
		p, failed := process.Spawn(cmd, log)
		s, err = server{p}, failed
		close(started)
		if failed == nil {
			<-p.Done()
		}
	}()
	<-started
	return s, err
}

func (s server) proc(file string) string { return fmt.Sprintf("/proc/%d/%s", s.Pid(), file) }

// cpu returns the time that the process has run. process.CPU counts in steps of 10 ms, so this sums the scheduler's
// exact figures of the threads; Go programs do not end threads.
func (s server) cpu() (sum time.Duration) {
	threads, _ := filepath.Glob(s.proc("task/*/schedstat")) // The pattern is valid.
	for _, thread := range threads {
		text, _ := os.ReadFile(thread) // An exited process has no figures.
		first, _, _ := strings.Cut(string(text), " ")
		n, _ := strconv.ParseInt(first, 10, 64)
		sum += time.Duration(n)
	}
	return sum
}
