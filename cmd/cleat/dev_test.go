//go:build unix

package main_test

import (
	"context"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
)

// A cluster starts with one command, tells where it is, survives the loss of a server, stops on an
// interrupt without leaving a process behind, and comes back with its data and with more servers.
func TestDevCluster(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "dev")
	d := startDev(t, dir, "--servers", "3") // It may have to build the binary, which must not count toward the time limit.
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	urls, pids := d.servers(t)
	if len(urls) != 3 {
		t.Fatalf("%d servers instead of 3:\n%s", len(urls), d.Log())
	}
	// What it says to type works.
	_, advice, _ := strings.Cut(d.Log(), "in another terminal:\n")
	commands, _, _ := strings.Cut(advice, "\nCtrl-C")
	out, err := exec.CommandContext(ctx, "sh", "-ec", commands).CombinedOutput()
	if err != nil || !strings.Contains(string(out), "hello world") || !strings.Contains(string(out), "n3") {
		t.Errorf("%s: %v\n%s", commands, err, out)
	}
	if err := devBucket(t, urls[0], func(js jetstream.JetStream) error {
		kv, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "B", Replicas: 3})
		if err == nil {
			_, err = kv.Put(ctx, "k", []byte("v"))
		}
		return err
	}); err != nil {
		t.Fatal(err)
	}
	if err := syscall.Kill(pids[1], syscall.SIGKILL); err != nil {
		t.Fatal(err)
	}
	d.AwaitLog(t, "Server n2 has ended (signal: killed). To start it again: "+d.exe+" server -c "+filepath.Join(dir, "n2", "server.conf"))
	d.end(t)
	for _, pid := range pids {
		if err := syscall.Kill(pid, 0); err == nil {
			t.Errorf("process %d of a server is still there", pid)
		}
	}

	d = startDev(t, dir, "--servers", "4")
	more, _ := d.servers(t)
	if len(more) != 4 || strings.Join(more[:3], " ") != strings.Join(urls, " ") {
		t.Fatalf("the servers are %v, after %v", more, urls)
	}
	if err := devBucket(t, more[3], func(js jetstream.JetStream) error {
		kv, err := js.KeyValue(ctx, "B")
		if err != nil {
			return err
		}
		_, err = kv.Get(ctx, "k")
		return err
	}); err != nil {
		t.Fatalf("asked by way of the server that joined: %v", err)
	}
	second := exec.Command(d.exe, "dev", "--dir", dir)
	out, err = second.CombinedOutput()
	if err == nil || !strings.Contains(string(out), "if this cluster is already running") {
		t.Errorf("started twice: %v\n%s", err, out)
	}
	d.end(t)
	out, err = exec.Command(d.exe, "dev", "--dir", dir, "--servers", "2").CombinedOutput()
	if err == nil || !strings.Contains(string(out), "has 4 servers") {
		t.Errorf("two of four: %v\n%s", err, out)
	}
}

func TestDevStartsWithAccounts(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "dev")
	startDev(t, dir, "--servers", "1").end(t)
	path := filepath.Join(dir, "n1", "server.conf")
	config, err := os.ReadFile(path)
	if err == nil {
		edited := strings.Replace(string(config), "accounts {", "accounts {\n  APP { jetstream: enabled, users: [{user: app, password: pw}] }", 1)
		err = os.WriteFile(path, []byte(edited), 0o600)
	}
	if err != nil {
		t.Fatal(err)
	}
	startDev(t, dir).end(t)
}

func devBucket(t *testing.T, url string, do func(jetstream.JetStream) error) error {
	t.Helper()
	nc, err := nats.Connect(url)
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	return do(js)
}

// devRun is a `cleat dev` under way.
type devRun struct {
	*process.Program
	exe string
}

func startDev(t *testing.T, dir string, args ...string) *devRun {
	t.Helper()
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	shift, err := port.Shift(4222, 4223, 4224, 4225, 6222, 6223, 6224, 6225, 8222, 8223, 8224, 8225)
	if err != nil {
		t.Fatal(err)
	}
	d := &devRun{process.Background(t, exec.Command(exe, append([]string{"dev", "--port", strconv.Itoa(4222 + shift), "--dir", dir}, args...)...)), exe}
	t.Cleanup(func() {
		_ = d.Signal(os.Interrupt)
		<-d.Done()
	})
	d.AwaitLog(t, "Ctrl-C stops all of them")
	return d
}

func (d *devRun) end(t *testing.T) {
	t.Helper()
	if err := d.Signal(os.Interrupt); err != nil {
		t.Fatal(err)
	}
	d.AwaitExit(t, 0)
}

var devServerRe = regexp.MustCompile(`(?m)^  n\d  (nats://\S+)  http://\S+  pid (\d+)  `)

// servers reads the addresses and process ids that were printed.
func (d *devRun) servers(t *testing.T) (urls []string, pids []int) {
	t.Helper()
	for _, m := range devServerRe.FindAllStringSubmatch(d.Log(), -1) {
		pid, err := strconv.Atoi(m[2])
		if err != nil {
			t.Fatal(err)
		}
		urls, pids = append(urls, m[1]), append(pids, pid)
	}
	return urls, pids
}
