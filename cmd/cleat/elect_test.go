//go:build unix

package main

import (
	"os"
	"os/exec"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"
)

// electInto starts a candidate whose output is a pipe, and returns once it leads. If full is set, the pipe has no room.
// The returned function reports whether the candidate has exited.
func (s *stage) electInto(full bool, ttl string) (gone func() bool) {
	r, w, err := os.Pipe()
	s.check(err)
	defer w.Close()
	s.Cleanup(func() { r.Close() })
	if full {
		s.check(w.SetWriteDeadline(time.Now().Add(time.Second)))
		w.Write(make([]byte, 4<<20))
	}
	leader := exec.CommandContext(s.Context(), "cleat", "elect", "B", "k", "first", ttl, "-s", s.server.URL())
	leader.Env, leader.Stdout, leader.Stderr = append(os.Environ(), "XDG_CONFIG_HOME="+s.dir), w, w
	s.check(leader.Start())
	s.Cleanup(func() { leader.Wait() })
	s.until(func() bool { return s.leaseOf("k") != "" }, func() string { return "no leader" })
	return func() bool {
		pid, _ := syscall.Wait4(leader.Process.Pid, nil, syscall.WNOHANG, nil)
		return pid == leader.Process.Pid
	}
}

func TestElectExitsBeforeItsSuccessorWins(t *testing.T) {
	t.Parallel()
	for name, test := range map[string]struct {
		full bool
		ttl  string
	}{
		"the successor does not wait for the TTL": {false, "--ttl=1h"},
		"nothing reads the output":                {true, "--ttl=6s"},
	} {
		t.Run(name, func(t *testing.T) {
			s := newStage(t, jetstream.KeyValueConfig{})
			gone := s.electInto(test.full, test.ttl)
			s.start("successor", "elect", "B", "k", "elected")
			s.await("successor", "waiting")
			s.check(s.kv.Delete(t.Context(), "k"))
			s.await("successor", "elected")
			if !gone() {
				t.Error("the deposed leader is still running")
			}
		})
	}
}

func TestElectResignsWithinItsTTL(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	leader := s.start("leader", "elect", "B", "k", "first", "--ttl=8s", "--timeout=1m")
	s.await("leader", "first")
	expiry := time.Now().Add(8 * time.Second)
	s.check(s.server.Close())
	s.check(leader.Process.Signal(syscall.SIGTERM))
	s.exits(leader, 0)
	if late := time.Since(expiry); late > 0 {
		t.Errorf("the leader outlived its lease by %s", late)
	}
	s.await("leader", "could not release")
}
