package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/creack/pty"
	"github.com/nats-io/nats.go/jetstream"
)

// pidIn waits for a file with a process ID.
func (s *stage) pidIn(name string) int {
	s.await(name, "\n")
	pid, err := strconv.Atoi(strings.TrimSpace(s.file(name)))
	s.check(err)
	return pid
}

// statOf returns the fields of /proc/PID/stat from the state on, or nil if the process has exited.
func statOf(pid int) []string {
	stat, _ := os.ReadFile(fmt.Sprintf("/proc/%d/stat", pid))
	if _, rest, ok := strings.Cut(string(stat), ") "); ok && rest[0] != 'Z' {
		return strings.Fields(rest)
	}
	return nil
}

// shell runs a command line in a new session, with its output in the file out. It returns the session's terminal if it
// has one.
func (s *stage) shell(line string, terminal bool) (*exec.Cmd, io.Writer) {
	out, err := os.Create(filepath.Join(s.dir, "out"))
	s.check(err)
	s.Cleanup(func() { out.Close() })
	cmd := exec.CommandContext(s.Context(), "sh", "-c", line)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, out, out
	cmd.Env = append(os.Environ(), "NATS_URL="+s.server.URL(), "XDG_CONFIG_HOME="+s.dir)
	s.Cleanup(func() { cmd.Wait() })
	if !terminal {
		cmd.SysProcAttr = &syscall.SysProcAttr{Setsid: true}
		s.check(cmd.Start())
		return cmd, nil
	}
	tty, err := pty.Start(cmd)
	s.check(err)
	s.Cleanup(func() { tty.Close() })
	return cmd, tty
}

// A descendant in another process group or session is gone before a successor starts.
func TestLockStopsEveryDescendant(t *testing.T) {
	t.Parallel()
	faults := map[string]func(s *stage, holder, watchdog int) error{
		"deleted":         func(s *stage, _, _ int) error { return s.kv.Delete(s.Context(), "k") },
		"terminated":      func(_ *stage, holder, _ int) error { return syscall.Kill(holder, syscall.SIGTERM) },
		"group killed":    func(_ *stage, holder, _ int) error { return syscall.Kill(-holder, syscall.SIGKILL) },
		"watchdog killed": func(_ *stage, _, watchdog int) error { return syscall.Kill(watchdog, syscall.SIGKILL) },
	}
	for name, fault := range faults {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, jetstream.KeyValueConfig{})
			s.check(os.WriteFile(filepath.Join(s.dir, "step"), []byte(`trap "" TERM; echo $$ >$1; exec sleep 100`), 0o600))
			holder, _ := s.shell(`exec cleat lock B k `+lockTTL+` -- sh -c 'echo $PPID >watchdog; (setsid sh step session &); timeout 100 sh step group; :'`, false)
			steps := []int{s.pidIn("session"), s.pidIn("group")}
			s.start("successor", "elect", "B", "k", "elected")
			s.await("successor", "waiting")
			s.check(fault(s, holder.Process.Pid, s.pidIn("watchdog")))
			s.await("successor", "elected")
			for _, pid := range steps {
				if statOf(pid) != nil {
					t.Errorf("process %d is still running: %s", pid, s.file("out"))
				}
			}
		})
	}
}

func TestLockWaitsForLeftovers(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder, _ := s.shell(`exec cleat lock B k -- sh -c '
		setsid sh -c "echo \$\$ >daemon; exec sleep 100" &
		(while kill -0 $$ 2>/dev/null; do sleep 0.05; done; cleat lock B k --no-wait -- true; echo "left over: $?" >&3) &' 3>result`, false)
	daemon := s.pidIn("daemon")
	defer syscall.Kill(daemon, syscall.SIGKILL)
	s.exits(holder, 0)
	if s.file("result") != "left over: 4\n" || statOf(daemon) == nil {
		t.Errorf("result %q, daemon %v", s.file("result"), statOf(daemon))
	}

	s.exits(s.start("cut", "lock", "B", "k", "--linger", "100ms", "--", "sh", "-c", `sleep 100 & echo $! >leftover`), 1)
	if !strings.Contains(s.file("cut"), "killed the processes") || statOf(s.pidIn("leftover")) != nil {
		t.Error(s.file("cut"))
	}
}

func TestLockForwardsSignals(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder, _ := s.shell(`trap "" HUP; exec cleat lock B k -- sh -c '
		ulimit -c 0; kill -HUP $$; for s in QUIT USR1 USR2; do trap "echo got $s" $s; done; echo ready; while :; do sleep 0.05; done'`, false)
	s.await("out", "ready")
	s.check(holder.Process.Signal(syscall.SIGHUP))
	for name, sig := range map[string]syscall.Signal{"QUIT": syscall.SIGQUIT, "USR1": syscall.SIGUSR1, "USR2": syscall.SIGUSR2} {
		s.check(holder.Process.Signal(sig))
		s.await("out", "got "+name)
	}
	s.check(holder.Process.Signal(syscall.SIGTERM))
	s.exits(holder, 143)
}

func TestIgnoredSignalsStayIgnored(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("a", "1")
	watch, _ := s.shell(`trap "" HUP INT; exec cleat kv watch B --exec 'echo run $CLEAT_REVISION'`, false)
	s.await("out", "run 1")
	s.check(watch.Process.Signal(syscall.SIGHUP))
	s.check(watch.Process.Signal(syscall.SIGINT))
	s.put("a", "2")
	s.await("out", "run 2")
}

func TestLockSharesTheTerminal(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	pipeline, tty := s.shell(`echo | cleat lock B k -- sh -c 'read a </dev/tty; echo "job $a"; until [ -e done ]; do sleep 0.05; done' |
		{ read line; read b </dev/tty; echo "$line, pager $b"; touch done; }`, true)
	_, err := io.WriteString(tty, "one\ntwo\n")
	s.check(err)
	s.await("out", "job one, pager two")
	s.exits(pipeline, 0)

	// The terminal sends Ctrl-C to the job itself. A signal that is sent to cleat lock alone is still forwarded.
	holder, tty := s.shell(`exec cleat lock B k -- sh -c 'trap "echo int" INT; trap "echo usr1" USR1; echo ready; while :; do sleep 0.05; done'`, true)
	s.await("out", "ready")
	_, err = io.WriteString(tty, "\x03")
	s.check(err)
	s.await("out", "int")
	s.check(holder.Process.Signal(syscall.SIGUSR1))
	s.await("out", "usr1")
	s.check(holder.Process.Signal(syscall.SIGINT))
	s.await("out", "usr1\nint")
}
