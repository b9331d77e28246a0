package guide

import (
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/coder/websocket"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"
	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// The files in deploy/ start containers, which not every host can run. This test instead starts three processes with
// the containers' configuration, each with its own ports and directory.
func TestDeployments(t *testing.T) {
	for name, d := range map[string]struct {
		config string
		host   string // the route address of server %d
		server string // its name
		env    string
		check  func(t *testing.T, run runner, monitor string)
	}{
		"compose": {strings.ReplaceAll(composed(t).Configs["cleat.conf"].Content, "$$", "$"), "n%d:6222", "n%d", "NAME", checkCompose},
		"helm":    {chart(t), "cleat-nats-%d.cleat-nats-headless:6222", "cleat-nats-%d", "SERVER_NAME", checkChart},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			first := strings.Contains(name, "compose") // Compose numbers its servers from 1, and Helm from 0.
			var shifts, urls []string
			var by []int
			for range 3 {
				n, err := port.Shift(4222, 6222, 8222)
				if err != nil {
					t.Fatal(err)
				}
				by, shifts = append(by, n), append(shifts, fmt.Sprintf("127.0.0.1:%d", 6222+n))
				urls = append(urls, fmt.Sprintf("nats://127.0.0.1:%d", 4222+n))
			}
			number := func(i int) int {
				if first {
					return i + 1
				}
				return i
			}
			var run runner
			for i := range 3 {
				dir := t.TempDir()
				text := strings.ReplaceAll(strings.ReplaceAll(d.config, `"/data"`, fmt.Sprintf("%q", dir)), "/var/run/nats", dir)
				for j, at := range shifts {
					text = strings.ReplaceAll(text, fmt.Sprintf(d.host, number(j)), at)
				}
				for _, p := range []int{4222, 6222, 8222} {
					text = strings.ReplaceAll(text, fmt.Sprintf(":%d\"", p), fmt.Sprintf(":%d\"", p+by[i]))
					text = strings.ReplaceAll(text, fmt.Sprintf(": %d", p), fmt.Sprintf(": %d", p+by[i]))
				}
				run = launch(t, dir, text, d.env+"="+fmt.Sprintf(d.server, number(i)),
					"ROUTE_ADDRESS="+shifts[i], "SYSTEM_PASSWORD='"+chartPassword+"'", "NATS_URL="+urls[i])
			}
			store(t, strings.Join(urls, ","))
			d.check(t, run, fmt.Sprintf("127.0.0.1:%d", 8222+by[2]))
		})
	}
}

// runner repeats a cleat command until it succeeds, as if in a server's container.
type runner func(args ...string)

// chartPassword would be a number with a unit, if the server did not get it in quotes.
const chartPassword = "12e"

func checkChart(_ *testing.T, run runner, _ string) {
	run("cluster", "ok-to-stop", "cleat-nats-2", "--user", "cleat-admin", "--password", chartPassword)
}

func checkCompose(t *testing.T, run runner, monitor string) {
	run(composed(t).Services["n3"].Healthcheck.Test[2:]...)
	run("kv", "put", "b", "k", "mistake")
	run("kv", "rollback", "b", "--to", "1", "--force")
	// Like a published port, this header makes the browser a remote one.
	remote := &websocket.DialOptions{HTTPHeader: http.Header{"X-Forwarded-For": {"192.0.2.1"}}}
	socket, _, err := websocket.Dial(t.Context(), "ws://"+monitor+"/console/socket", remote)
	if err != nil {
		t.Fatal(err)
	}
	socket.CloseNow()
}

type composeFile struct {
	Configs  map[string]struct{ Content string }
	Services map[string]struct{ Healthcheck struct{ Test []string } }
}

func composed(t *testing.T) (file composeFile) {
	text, err := os.ReadFile("../../deploy/compose.yaml")
	if err != nil {
		t.Fatal(err)
	}
	if err := yaml.Unmarshal(text, &file); err != nil {
		t.Fatal(err)
	}
	return file
}

// chart returns the configuration that version 2.14.2 of the NATS chart generates: "helm template cleat nats/nats
// --values deploy/helm-values.yaml".
func chart(t *testing.T) string {
	text, err := os.ReadFile("testdata/helm.conf")
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func launch(t *testing.T, dir, config string, env ...string) runner {
	exe, err := process.Build()
	if err != nil {
		t.Fatal(err)
	}
	path := filepath.Join(dir, "cleat.conf")
	if err := os.WriteFile(path, []byte(config), 0o600); err != nil {
		t.Fatal(err)
	}
	cmd := exec.Command(exe, "server", "--config", path)
	cmd.Env = append(os.Environ(), env...)
	process.Background(t, cmd)
	return func(args ...string) {
		if i := slices.Index(args, "/cleat.conf"); i >= 0 {
			args[i] = path
		}
		wait.Within(t, patience, strings.Join(args, " "), func() error {
			client := exec.Command(exe, args...)
			client.Env = cmd.Env
			_, err := process.Output(client)
			return err
		})
	}
}

// store puts a value into a bucket with three replicas, as soon as there are enough servers.
func store(t *testing.T, urls string) {
	nc, err := nats.Connect(urls, nats.RetryOnFailedConnect(true), nats.MaxReconnects(-1), nats.ReconnectWait(100*time.Millisecond))
	if err != nil {
		t.Fatal(err)
	}
	defer nc.Close()
	js, err := jetstream.New(nc)
	if err != nil {
		t.Fatal(err)
	}
	// Each request has the client's own timeout, because one that is lost in an election is never answered.
	wait.Within(t, patience, "a put", func() error {
		kv, err := js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "b", Replicas: 3})
		if err == nil {
			_, err = kv.PutString(t.Context(), "k", "v")
		}
		return err
	})
}
