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
)

// process is a running server.
type process struct {
	cmd    *exec.Cmd
	exited chan struct{}
}

// startProcess starts a server that the kernel kills when this program ends.
func startProcess(args []string, dir, log string) (*process, error) {
	out, err := os.OpenFile(log, os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer out.Close()
	p := &process{exec.Command(args[0], args[1:]...), make(chan struct{})}
	p.cmd.Dir, p.cmd.Stdout, p.cmd.Stderr = dir, out, out
	p.cmd.SysProcAttr = &syscall.SysProcAttr{Pdeathsig: syscall.SIGKILL}
	started := make(chan error)
	go func() {
		defer close(p.exited)
		runtime.LockOSThread() // Pdeathsig fires when the forking thread ends.
		defer runtime.UnlockOSThread()
		started <- p.cmd.Start()
		_ = p.cmd.Wait() // It ends by SIGKILL.
	}()
	return p, <-started
}

func (p *process) kill() {
	_ = p.cmd.Process.Kill() // It may have exited.
	<-p.exited
}

func (p *process) proc(file string) string {
	return fmt.Sprintf("/proc/%d/%s", p.cmd.Process.Pid, file)
}

// cpu returns the time that the process has run. /proc/PID/stat counts in steps of 10 ms, so this sums the scheduler's
// exact figures of the threads; Go programs do not end threads.
func (p *process) cpu() (sum time.Duration) {
	threads, _ := filepath.Glob(p.proc("task/*/schedstat")) // The pattern is valid.
	for _, thread := range threads {
		sum += time.Duration(firstNumber(thread, ""))
	}
	return sum
}

// firstNumber returns the number after the prefix in the first line of a file that starts with it, or 0.
func firstNumber(file, prefix string) int64 {
	text, _ := os.ReadFile(file) // An exited process has no figures.
	for line := range strings.Lines(string(text)) {
		if rest, ok := strings.CutPrefix(line, prefix); ok {
			n, _ := strconv.ParseInt(strings.Fields(rest)[0], 10, 64)
			return n
		}
	}
	return 0
}
