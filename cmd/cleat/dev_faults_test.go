//go:build unix

package main_test

import (
	"errors"
	"io"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/creack/pty"
	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// Every fault also reaches a server that was restarted by hand, and the directory works without cleat dev afterward.
func TestDevFaults(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), strings.Repeat("a long name ", 10))
	d := startDev(t, dir)
	urls, _ := d.servers(t)
	expect := func(code int, text string, args ...string) {
		t.Helper()
		cmd := exec.Command(d.exe, args...)
		out, _ := cmd.CombinedOutput()
		if cmd.ProcessState.ExitCode() != code || !strings.Contains(string(out), text) {
			t.Fatalf("%q: %v, want %d and %q:\n%s", args, cmd.ProcessState, code, text, out)
		}
	}
	fault := func(args ...string) {
		t.Helper()
		expect(0, "Server n", append([]string{"dev", "--dir", dir}, args...)...)
	}
	on := func(server int, line string) []string {
		return append(strings.Fields(line), "--no-context", "--no-failover", "-s", urls[server])
	}
	eventually := func(text string, args []string) {
		t.Helper()
		wait.True(t, strings.Join(args, " "), func() bool {
			out, _ := exec.Command(d.exe, args...).CombinedOutput()
			return strings.Contains(string(out), text)
		})
	}
	byHand := func(name string) *process.Program {
		return process.Background(t, exec.Command(d.exe, "server", "-c", filepath.Join(dir, name, "server.conf")))
	}
	eventually("Bucket Name: B", on(0, "kv add B --replicas 3"))
	expect(cli.ExitNotFound, "use one of n1, n2, n3", "dev", "kill", "n4", "--dir", dir)
	expect(cli.ExitUsage, "needs one server", "kv", "ls", "--no-failover", "-s", strings.Join(urls, ","))

	expect(cli.ExitOK, "is running", "dev", "restore", "n1", "--dir", dir)
	fault("kill", "n1")
	d.AwaitLog(t, "To start it again: "+d.exe+" dev restore n1 --dir ")
	expect(cli.ExitGeneral, "it is not running", "dev", "pause", "n1", "--dir", dir)
	n1 := byHand("n1")
	eventually("already leader", on(0, "cluster step-down B --to n1"))
	nc, err := nats.Connect(urls[0], nats.NoReconnect())
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	fault("isolate", "n1")
	if ack, err := nc.Request("$KV.B.k", []byte("minority"), time.Second); err == nil && !strings.Contains(string(ack.Data), `"error"`) {
		t.Fatalf("the isolated leader replied %s", ack.Data)
	}
	eventually("second", on(1, "kv put B k second"))
	eventually("server n1 is cut off", on(0, "kv get B k"))
	status, _ := exec.Command(d.exe, on(0, "cluster status")...).CombinedOutput()
	if table, _, ok := strings.Cut(string(status), "Problems:"); !ok || strings.Contains(table, "Version") != strings.Contains(table, "n1") {
		t.Errorf("want the problems, and no table without servers:\n%s", status)
	}
	fault("restore", "n1")
	eventually("second", on(0, "kv get B k"))

	fault("pause", "n1")
	expect(cli.ExitUnavailable, "cannot connect", on(0, "kv get B k --timeout 500ms")...)
	for _, name := range []string{"n2", "n3", "n1"} {
		fault("kill", name)
	}
	<-n1.Done()
	fault("restore")
	eventually("second", on(2, "kv get B k"))

	fault("pause", "n2")
	d.end(t)
	expect(cli.ExitUnavailable, "no development cluster is running", "dev", "restore", "--dir", dir)
	if _, err := os.Stat(filepath.Join(dir, "control.json")); err == nil {
		t.Error("the token is left behind")
	}
	byHand("n1")
	byHand("n2")
	eventually("second", on(0, "kv get B k"))
}

// A bucket with one replica does not fail over, and each step of a first experiment says so.
func TestDevNamesSingleReplicas(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	d := startDev(t, dir)
	urls, _ := d.servers(t)
	command := func(line string) *exec.Cmd {
		return exec.Command(d.exe, append([]string{"--no-context", "-s", strings.Join(urls, ",")}, strings.Fields(line)...)...)
	}
	run := func(line string) string {
		out, _ := command(line).CombinedOutput()
		return string(out)
	}
	wait.True(t, "kv add", func() bool { return command("kv add three --replicas 3").Run() == nil })
	const add = "kv add one" // It opens the existing bucket, which keeps its count.
	run(add + " --replicas 1 --timeout 30s")
	for line, want := range map[string]bool{add: true, add + " --replicas 1": false} {
		cmd := command(line + " --timeout 30s")
		terminal, err := pty.Start(cmd)
		if err != nil {
			t.Fatal(err)
		}
		screen, _ := io.ReadAll(terminal) // It fails after the last output.
		err = errors.Join(cmd.Wait(), terminal.Close())
		if err != nil || strings.Contains(string(screen), "kv edit one --replicas 3") != want {
			t.Errorf("%s: %v\n%s", line, err, screen)
		}
	}
	out := run(add + " --timeout 30s")
	leader := regexp.MustCompile(`Leader: (n\d)`).FindStringSubmatch(out)
	if leader == nil || strings.Contains(out, "--replicas") {
		t.Fatalf("without a terminal:\n%s", out)
	}
	if out := run("dev kill n1 -s 127.0.0.1:1 --dir " + dir); !strings.Contains(out, "nothing was done") {
		t.Errorf("with another server: %s", out)
	}
	for _, name := range []string{"n1", "n2", "n3"} {
		out := run("dev kill " + name + " --dir " + dir)
		if !strings.Contains(out, "was killed") || strings.Contains(out, "only replica of bucket one.") != (name == leader[1]) {
			t.Errorf("the bucket is on %s: %s", leader[1], out)
		}
	}
}
