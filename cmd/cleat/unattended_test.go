//go:build unix

package main

import (
	"fmt"
	"io"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/wait"
)

// startOn is start with the given standard output and standard error.
func (s *stage) startOn(log *os.File, args ...string) *exec.Cmd {
	return s.startApart(log, log, args...)
}

func (s *stage) startApart(stdout, stderr *os.File, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(s.Context(), "cleat", args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, stdout, stderr
	cmd.Env = append(os.Environ(), "NATS_URL="+s.server.URL(), "XDG_CONFIG_HOME="+s.dir, "XDG_STATE_HOME="+s.dir)
	s.check(cmd.Start())
	s.Cleanup(func() { cmd.Wait() })
	return cmd
}

// brokenLog returns a pipe whose reader has ended, or one that is full and is not read.
func (s *stage) brokenLog(state string) *os.File {
	r, w, err := os.Pipe()
	s.check(err)
	s.Cleanup(func() { r.Close(); w.Close() })
	if state == "closed" {
		r.Close()
		return w
	}
	s.check(w.SetWriteDeadline(time.Now().Add(100 * time.Millisecond)))
	w.Write(make([]byte, 8<<20))
	return w
}

func TestBrokenLogNeitherEndsNorBlocksAnExport(t *testing.T) {
	for _, state := range []string{"closed", "full"} {
		t.Run(state, func(t *testing.T) {
			s := newStage(t, jetstream.KeyValueConfig{})
			s.put("k", "v0")
			export := s.startOn(s.brokenLog(state), "kv", "export", "B", "--file", "a.json", "--watch", "--debounce", "0s",
				"--check", "echo checking >&2", "--exec", "echo reloading; cp a.json loaded")
			for i := range 3 {
				s.put("k", fmt.Sprint("v", i))
				s.await("loaded", fmt.Sprint("v", i))
			}
			s.check(export.Process.Signal(syscall.SIGTERM))
			defer time.AfterFunc(time.Minute, func() { export.Process.Kill() }).Stop()
			export.Wait()
			if !export.ProcessState.Exited() {
				t.Errorf("the export ended with %v", export.ProcessState)
			}
		})
	}
}

func TestBrokenLogNeitherEndsNorBlocksAServer(t *testing.T) {
	for _, state := range []string{"closed", "full"} {
		t.Run(state, func(t *testing.T) {
			s := newStage(t, jetstream.KeyValueConfig{})
			own, err := port.Take()
			s.check(err)
			s.check(os.WriteFile(s.dir+"/conf", fmt.Appendf(nil, "listen: 127.0.0.1:%d\nhttp: 127.0.0.1:-1\njetstream { store_dir: own }", own), 0o600))
			server := s.startOn(s.brokenLog(state), "server", "-c", "conf")
			wait.For(t, "the server", func() error {
				nc, err := nats.Connect(fmt.Sprint("127.0.0.1:", own))
				if err == nil {
					nc.Close()
				}
				return err
			})
			s.check(server.Process.Signal(syscall.SIGTERM))
			defer time.AfterFunc(time.Minute, func() { server.Process.Kill() }).Stop()
			if err := server.Wait(); err != nil {
				t.Error(err)
			}
		})
	}
}

func TestWatchEndsWithTheReaderOfItsOutput(t *testing.T) {
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("k", "v")
	watch := s.startOn(s.brokenLog("closed"), "kv", "watch", "B")
	defer time.AfterFunc(time.Minute, func() { watch.Process.Kill() }).Stop()
	watch.Wait()
	if signal := watch.ProcessState.Sys().(syscall.WaitStatus).Signal(); signal != syscall.SIGPIPE {
		t.Errorf("the watch ended with %v", watch.ProcessState)
	}
}

func TestWatchCommandWaitsForTheReaderOfItsOutput(t *testing.T) {
	const size = 10 << 20 // more than the backlog of a log
	s := newStage(t, jetstream.KeyValueConfig{})
	s.put("k", "v")
	r, w, err := os.Pipe()
	s.check(err)
	defer r.Close()
	defer w.Close()
	s.check(w.SetWriteDeadline(time.Now().Add(100 * time.Millisecond)))
	filled, _ := w.Write(make([]byte, size))
	s.startApart(w, os.Stderr, "kv", "watch", "B", "--exec", fmt.Sprintf("echo yes >started; head -c %d /dev/zero", size))
	s.await("started", "yes")
	time.Sleep(time.Second) // The reader pauses.
	s.check(r.SetReadDeadline(time.Now().Add(time.Minute)))
	if n, err := io.CopyN(io.Discard, r, int64(filled+size)); err != nil {
		t.Errorf("read %d of %d bytes: %v", n, filled+size, err)
	}
}

func TestCommandsStayCurrentWithoutFlowControlPermission(t *testing.T) {
	s := newStageWith(t, `no_auth_user: admin, authorization { users: [{user: admin, password: pw},
		{user: host, password: pw, permissions: {publish: ["$JS.API.>", "$KV.>"]}}] }`, jetstream.KeyValueConfig{})
	s.put("k", "first")
	s.start("export", "kv", "export", "B", "--file", "a.json", "--watch", "--user", "host", "--password", "pw")
	s.start("watch", "kv", "watch", "B", "--user", "host", "--password", "pw")
	s.await("a.json", "first")
	s.await("watch", "first")
	for range 14 {
		s.put("k", strings.Repeat("x", 250_000))
	}
	s.put("k", "newest")
	s.await("a.json", "newest")
	s.await("watch", "newest")
	s.await("watch", `permission to publish to "$JS.FC.>"`)
}
