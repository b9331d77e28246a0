package lockledger

import (
	"fmt"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"time"
)

// Fault is a fault of a holder's process.
type Fault string

// The faults.
const (
	Kill      Fault = "holder killed"
	Pause     Fault = "holder paused"
	PauseHost Fault = "holder and job paused" // as in a suspended VM, where the watchdog cannot stop the job either
)

// resumeGrace is how long a process may take to stop after a pause.
const resumeGrace = time.Second

// Disturb injects a fault into the latest holder of a key. It returns an error unless the holder is a running process.
func (l *Ledger) Disturb(key string, fault Fault) error {
	var holder event
	for _, e := range slices.Backward(l.events()) {
		if e.name == started && l.contenders[e.contender].Key == key {
			holder = e
			break
		}
	}
	if _, running := l.processes.Load(holder.pid); !running {
		return fmt.Errorf("the latest hold began %s ago, by %s", time.Since(holder.at), l.contenders[holder.contender])
	}
	c, pids, from := l.contenders[holder.contender], []int{holder.pid}, time.Now()
	switch fault {
	case Kill:
		signalAll(pids, syscall.SIGKILL)
		return nil
	case PauseHost:
		pids = family(holder.pid)
	}
	signalAll(pids, syscall.SIGSTOP)
	time.Sleep(c.TTL/2 + rand.N(2*c.TTL))
	if i := slices.IndexFunc(pids, isJob); i >= 0 { // The job gets a head start, so that it acts on its stale token.
		signalAll(family(pids[i]), syscall.SIGCONT)
		time.Sleep(time.Second)
	}
	signalAll(pids, syscall.SIGCONT)
	if c.Form != Command || fault == PauseHost { // Otherwise the job was not paused, and the watchdog must stop it.
		l.pauses = append(l.pauses, pause{holder.pid, from, time.Now().Add(resumeGrace)})
	}
	return nil
}

func isJob(pid int) bool {
	line, _ := os.ReadFile(fmt.Sprintf("/proc/%d/cmdline", pid)) // The process may have exited.
	return strings.HasPrefix(string(line), "bash\x00")
}

// family returns a process and its descendants.
func family(pid int) []int {
	all := []int{pid}
	lists, _ := filepath.Glob(fmt.Sprintf("/proc/%d/task/*/children", pid))
	for _, list := range lists {
		text, _ := os.ReadFile(list) // The process may have exited.
		for _, word := range strings.Fields(string(text)) {
			if child, err := strconv.Atoi(word); err == nil {
				all = append(all, family(child)...)
			}
		}
	}
	return all
}

func signalAll(pids []int, sig syscall.Signal) {
	for _, pid := range pids {
		_ = syscall.Kill(pid, sig) // The process may have exited.
	}
}
