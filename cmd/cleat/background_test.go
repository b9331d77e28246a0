//go:build unix

package main

import (
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/wait"
)

// stage is a restartable server with a bucket B, and a directory for commands that run in the background.
type stage struct {
	*testing.T
	dir    string
	port   int
	config string
	server *embedded.Server
	js     jetstream.JetStream
	kv     jetstream.KeyValue
}

func newStage(t *testing.T, bucket jetstream.KeyValueConfig) *stage {
	return newStageWith(t, "", bucket)
}

// newStageWith is newStage with more configuration for the server.
func newStageWith(t *testing.T, config string, bucket jetstream.KeyValueConfig) *stage {
	t.Parallel()
	s := &stage{T: t, dir: t.TempDir(), config: config}
	var err error
	s.port, err = port.Take()
	s.check(err)
	s.startServer()
	t.Cleanup(func() { s.server.Close() })
	nc, err := nats.Connect(s.server.URL(), nats.MaxReconnects(-1), nats.ReconnectWait(20*time.Millisecond))
	s.check(err)
	t.Cleanup(nc.Close)
	s.js, err = jetstream.New(nc)
	s.check(err)
	bucket.Bucket = "B"
	s.kv, err = s.js.CreateKeyValue(t.Context(), bucket)
	s.check(err)
	return s
}

func (s *stage) check(err error) {
	s.Helper()
	if err != nil {
		s.Fatal(err)
	}
}

// startServer waits for the port, because a child that another test has forked holds a closed listener until its exec.
func (s *stage) startServer() {
	var err error
	s.until(func() bool {
		s.server, err = embedded.Start(embedded.WithDir(filepath.Join(s.dir, "data")), embedded.WithConfig(fmt.Sprintf("port: %d\n%s", s.port, s.config)))
		return !errors.Is(err, syscall.EADDRINUSE)
	}, func() string { return err.Error() })
	s.check(err)
}

func (s *stage) put(key, value string) {
	s.Helper()
	_, err := s.kv.PutString(s.Context(), key, value)
	s.check(err)
}

// start runs cleat in the background, with its output in a file.
func (s *stage) start(output string, args ...string) *exec.Cmd {
	f, err := os.Create(filepath.Join(s.dir, output))
	s.check(err)
	defer f.Close()
	cmd := exec.CommandContext(s.Context(), "cleat", args...)
	cmd.Dir, cmd.Stdout, cmd.Stderr = s.dir, f, f
	cmd.Env = append(os.Environ(), "NATS_URL="+s.server.URL(), "XDG_CONFIG_HOME="+s.dir, "XDG_STATE_HOME="+s.dir)
	s.check(cmd.Start())
	s.Cleanup(func() { cmd.Wait() })
	return cmd
}

func (s *stage) exits(cmd *exec.Cmd, want int) {
	s.Helper()
	defer time.AfterFunc(time.Minute, func() { cmd.Process.Kill() }).Stop()
	cmd.Wait()
	if cmd.ProcessState.ExitCode() != want {
		s.Fatalf("%v: %v, want exit code %d\n%s", cmd.Args, cmd.ProcessState, want, s.file(filepath.Base(cmd.Stdout.(*os.File).Name())))
	}
}

func (s *stage) file(name string) string {
	data, _ := os.ReadFile(filepath.Join(s.dir, name))
	return string(data)
}

func (s *stage) until(done func() bool, state func() string) {
	s.Helper()
	if wait.Poll(wait.Timeout, wait.Holds(done)) != nil {
		s.Fatalf("timed out: %s", state())
	}
}

// await waits until a file contains a text.
func (s *stage) await(name, text string) {
	s.Helper()
	s.until(func() bool { return strings.Contains(s.file(name), text) },
		func() string { return fmt.Sprintf("%s lacks %q:\n%s", name, text, s.file(name)) })
}
