//go:build unix

package main

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// lockTTL is short enough to wait for, and long enough for renewals on a loaded machine.
const lockTTL = "--ttl=4s"

// holdStubbornly takes the lock with a command whose child ignores SIGTERM. The function that it returns reports
// whether the command and the child have both exited, which closes the FIFO that they hold open.
func (s *stage) holdStubbornly() (holder *exec.Cmd, gone func() bool) {
	path := filepath.Join(s.dir, "fifo")
	s.check(syscall.Mkfifo(path, 0o600))
	fifo, err := syscall.Open(path, syscall.O_RDONLY|syscall.O_NONBLOCK|syscall.O_CLOEXEC, 0)
	s.check(err)
	s.Cleanup(func() { syscall.Close(fifo) })
	holder = s.start("holder", "lock", "B", "k", lockTTL, "--", "sh", "-c",
		`exec 3>fifo; (trap "" TERM; echo "holding $CLEAT_FENCING_TOKEN."; exec sleep 100) & wait`)
	s.await("holder", "holding")
	return holder, func() bool {
		n, err := syscall.Read(fifo, make([]byte, 1))
		return n == 0 && err == nil
	}
}

// awaitRenewals waits for n more writes of the lease.
func (s *stage) awaitRenewals(n int) {
	w, err := s.kv.Watch(s.Context(), "k._cleat.lease", jetstream.UpdatesOnly())
	s.check(err)
	defer w.Stop()
	for range n {
		select {
		case <-w.Updates():
		case <-time.After(time.Minute):
			s.Fatalf("no renewal: %s", s.file("holder"))
		}
	}
}

func TestLockWaitersTakeTurns(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder := s.start("holder", "elect", "B", "k", "first")
	s.await("holder", "first")
	var waiters []*exec.Cmd
	for i := range 4 {
		name := fmt.Sprint("waiter", i)
		waiters = append(waiters, s.start(name, "lock", "B", "k", "--", "sh", "-ec",
			`mkdir inside; echo $CLEAT_FENCING_TOKEN >>tokens; sleep 0.05; rmdir inside`))
		s.await(name, "waiting for B > k")
	}
	s.check(holder.Process.Signal(syscall.SIGTERM))
	for _, cmd := range append(waiters, holder) {
		s.exits(cmd, 0)
	}
	tokens, last := strings.Fields(s.file("tokens")), 0
	for _, text := range tokens {
		token, _ := strconv.Atoi(text)
		if token <= last || len(tokens) != len(waiters) {
			t.Fatalf("tokens: %v", tokens)
		}
		last = token
	}
}

// Whatever happens to the holder, its command's children are gone before a successor starts.
func TestLockStopsCommand(t *testing.T) {
	for name, test := range map[string]struct {
		fault func(*stage, *os.Process) error
		code  int
	}{
		"killed":     {func(_ *stage, p *os.Process) error { return p.Kill() }, -1},
		"paused":     {func(_ *stage, p *os.Process) error { return p.Signal(syscall.SIGSTOP) }, 0},
		"terminated": {func(_ *stage, p *os.Process) error { return p.Signal(syscall.SIGTERM) }, 143},
		"broken":     {func(s *stage, _ *os.Process) error { return s.kv.Delete(s.Context(), "k") }, 4},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, jetstream.KeyValueConfig{})
			holder, gone := s.holdStubbornly()
			s.start("successor", "elect", "B", "k", "elected")
			s.await("successor", "waiting")
			s.check(test.fault(s, holder.Process))
			s.await("successor", "elected")
			if !gone() {
				t.Error("the command's child is still running")
			}
			if name == "paused" { // It notices either the expiry or the successor first.
				s.check(holder.Process.Signal(syscall.SIGCONT))
				s.await("holder", "lost B > k")
				return
			}
			s.exits(holder, test.code)
		})
	}
}

func TestLockIsLostInOutage(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder, gone := s.holdStubbornly()
	s.check(s.server.Close())
	s.until(gone, func() string { return "the command is still running" })
	s.startServer()
	s.exits(holder, 5)
}

func TestLockReportsARejectedRenewal(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	holder, _ := s.holdStubbornly()
	s.exits(s.start("edit", "kv", "edit", "B", "--max-value-size", "1"), 0)
	s.await("holder", "the server rejected its renewal")
	s.exits(holder, 5)
}

// Renewals keep the lock beyond its TTL, and the token remains valid for fenced writes.
func TestLockRenews(t *testing.T) {
	for name, bucket := range map[string]jetstream.KeyValueConfig{
		"plain":   {},
		"markers": {TTL: 4 * time.Second, LimitMarkerTTL: time.Second},
		"ttl":     {TTL: 4 * time.Second},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, bucket)
			_, gone := s.holdStubbornly()
			s.start("waiter", "elect", "B", "k", "elected")
			s.awaitRenewals(6)
			e, err := s.kv.Get(t.Context(), "k")
			s.check(err)
			if gone() || strings.Contains(s.file("waiter"), "elected") {
				t.Fatalf("the lock was lost:\n%s%s", s.file("holder"), s.file("waiter"))
			}
			if name != "ttl" && !strings.Contains(s.file("holder"), fmt.Sprintf("holding %d.", e.Revision())) {
				t.Errorf("the key is at revision %d: %s", e.Revision(), s.file("holder"))
			}
		})
	}
}

func TestElectObserve(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.start("observer", "elect", "B", "k", "--observe")
	s.await("observer", "no leader")
	a := s.start("a", "elect", "B", "k", "a")
	s.await("observer", "\na\n")
	b := s.start("b", "elect", "B", "k", "b", lockTTL)
	s.await("b", `held by "a"`)
	s.check(a.Process.Signal(os.Interrupt))
	s.exits(a, 0)
	s.await("observer", "\nb\n")
	s.check(b.Process.Kill())
	s.await("observer", "\nb\ncleat: B > k has no leader")
}
