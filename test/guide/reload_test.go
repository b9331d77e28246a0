package guide

import (
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func TestReloadIsCheckedAndReported(t *testing.T) {
	t.Parallel()
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	dir := t.TempDir()
	command := func(args string) *exec.Cmd {
		cmd := exec.Command(exe, strings.Fields(args)...)
		cmd.Dir = dir
		return cmd
	}
	exits := func(want int, args string) string {
		t.Helper()
		cmd := command(args)
		out, _ := cmd.CombinedOutput()
		if got := cmd.ProcessState.ExitCode(); got != want {
			t.Fatalf("%s: exit code %d, want %d\n%s", args, got, want, out)
		}
		return string(out)
	}
	start := func(file string) *process.Program { return process.Background(t, command("server -c "+file)) }
	write := func(file, text string) { os.WriteFile(filepath.Join(dir, file), []byte(text), 0o600) }
	client, _ := port.Address()
	monitor, _ := port.Address()
	hub, _ := port.Address()
	await := func(path, prefix, suffix string) {
		t.Helper()
		wait.True(t, fmt.Sprintf("%s...%s in %s", prefix, suffix, path), func() bool {
			if r, err := http.Get("http://" + monitor + path); err == nil {
				page, _ := io.ReadAll(r.Body)
				r.Body.Close()
				for line := range strings.SplitSeq(string(page), "\n") {
					if strings.Contains(line, prefix) && strings.HasSuffix(line, suffix) {
						return true
					}
				}
			}
			return false
		})
	}
	for _, name := range []string{"own", "other/own"} { // With the same name, a client offers either authority's certificate.
		exits(0, "init "+name+" --hosts 127.0.0.1,127.0.0.2,127.0.0.3")
	}
	config := fmt.Sprintf(`listen: %q, http: %q, jetstream { store_dir: data }
		tls { cert_file: "own/127.0.0.1/server.pem", key_file: "own/127.0.0.1/server-key.pem", ca_file: "own/ca.pem", verify: optional, timeout: 30 }
		leafnodes { ping_interval: 200ms, ping_max: 2, remotes: [{ url: "nats-leaf://%s" }] }
		`, client, monitor, hub)
	write("a.conf", config)
	for more, code := range map[string]int{"debug: true": 0, "server_name: x": 3, "nonsense: 1": 1} {
		write("b.conf", config+more)
		exits(code, "server -t -c a.conf --test_reload b.conf")
	}

	server := start("a.conf")
	await("/healthz", `"ok"`, "")
	for issuer, admitted := range map[string]bool{"": true, "own": true, "other/own": false} {
		options := []nats.Option{nats.RootCAs(dir + "/own/ca.pem"), nats.Timeout(time.Minute)}
		if at := filepath.Join(dir, issuer, "127.0.0.2"); issuer != "" {
			options = append(options, nats.ClientCert(at+"/server.pem", at+"/server-key.pem"))
		}
		nc, err := nats.Connect(client, options...)
		nc.Close()
		if (err == nil) != admitted {
			t.Errorf("a certificate from %q: %v", issuer, err)
		}
	}

	write("a.conf", config+"server_name: x")
	server.Signal(syscall.SIGHUP)
	await("/metrics", "cleat_config_reload_rejected{", " 1")
	if out := exits(1, "cluster check --no-context --tlsca own/ca.pem -s "+client); !strings.Contains(out, "reload was rejected") {
		t.Error(out)
	}
	write("a.conf", config)
	server.Signal(syscall.SIGHUP)
	await("/metrics", "cleat_config_reload_rejected{", " 0")

	const remotes = "/healthz?leaf-remotes-connected=true"
	await(remotes, "is not connected", "")
	write("hub.conf", fmt.Sprintf("listen: \"127.0.0.1:-1\"\nleafnodes { listen: %q }", hub))
	hubServer := start("hub.conf")
	await(remotes, `"ok"`, "")
	hubServer.Signal(syscall.SIGSTOP)
	frozen := time.Now()
	await(remotes, "is not connected", "")
	if time.Since(frozen) > 14*time.Second {
		t.Error("the frozen hub was detected only by the default pings")
	}
}
