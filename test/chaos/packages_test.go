//go:build linux

package chaos

import (
	"bufio"
	"context"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"sync"
	"syscall"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
)

// workshop is a directory in which programs can import the packages in clients/.
type workshop struct {
	t   *testing.T
	dir string
}

func newWorkshop(t *testing.T) workshop {
	requirePackages(t)
	w := workshop{t, t.TempDir()}
	root, err := process.Root()
	must(t, err)
	must(t, os.MkdirAll(filepath.Join(w.dir, "node_modules/@cleatkv"), 0o700))
	for link, target := range map[string]string{"cleat_lock": "clients/python/src/cleat_lock",
		"cleatkv": "clients/python/src/cleatkv", "node_modules/@cleatkv/client": "clients/js-client",
		"node_modules/@cleatkv/lock": "clients/js", "node_modules/@nats-io": "clients/js-client/node_modules/@nats-io"} {
		must(t, os.Symlink(filepath.Join(root, target), filepath.Join(w.dir, link)))
	}
	return w
}

// program saves a program, and returns the command that runs it.
func (w workshop) program(name, source string) []string {
	path := filepath.Join(w.dir, name)
	must(w.t, os.WriteFile(path, []byte(source), 0o600))
	switch filepath.Ext(name) {
	case ".mjs":
		return []string{"node", path}
	case ".py":
		return []string{process.Python(w.t), "-B", path}
	}
	_, err := process.Output(exec.Command("go", "build", "-o", path+".bin", path))
	must(w.t, err)
	return []string{path + ".bin"}
}

// commandAt prepares a run of a program against a server, which is killed if it takes too long.
func commandAt(t *testing.T, url string, command []string, args ...string) *exec.Cmd {
	ctx, cancel := context.WithTimeout(t.Context(), 90*time.Second)
	t.Cleanup(cancel)
	cmd := exec.CommandContext(ctx, command[0], slices.Concat(command[1:], args)...)
	cmd.Env = append(os.Environ(), "NATS_URL="+url)
	return cmd
}

func createBank(t *testing.T, servers []*process.Server) (bank jetstream.KeyValue) {
	js, err := jetstream.New(servers[0].Connect(t))
	must(t, err)
	untilDone(t, "create the bucket", func(ctx context.Context) error {
		bank, err = js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "bank", Replicas: len(servers), LimitMarkerTTL: time.Second})
		return err
	})
	return bank
}

// TestTransfersOfTheManual runs the programs of examples/payment. The first commit of each is stored, but not confirmed.
func TestTransfersOfTheManual(t *testing.T) {
	effort.Long(t)
	w, s := newWorkshop(t), process.New(t, "")
	bank := createBank(t, []*process.Server{s})
	for i, name := range []string{"pay.go", "pay.mjs", "pay.py"} {
		command := w.program(name, fromExamples(t, "payment/main"+filepath.Ext(name)))
		r := startRelay(t, s)
		r.fence.Store(new([]byte("HPUB $KV.bank.payment."))) // Only the Go version takes a lock.
		out, err := commandAt(t, r.url, command, fmt.Sprint("order", i)).CombinedOutput()
		if err != nil || !strings.Contains(string(out), "retrying:") {
			t.Fatalf("%s must retry and succeed: %v\n%s", name, err, out)
		}
		paid, err := bank.Get(t.Context(), "paid")
		must(t, err)
		if want := fmt.Sprint(30 * (i + 1)); string(paid.Value()) != want {
			t.Fatalf("%s left a total of %s, want %s", name, paid.Value(), want)
		}
	}
}

// TestTransfersAfterFailover has JavaScript and Python hold a lock with the default TTL while their server fails, and
// then write under it. The connections of docs/connect.md must also leave a frozen server without the packages' help.
func TestTransfersAfterFailover(t *testing.T) {
	effort.Long(t)
	w := newWorkshop(t)
	servers, network := startNetworked(t, 3, "")
	createBank(t, servers)
	login := regexp.MustCompile(`,? tls(: \{.*\}|=ssl.*\))|\n *user[:=].*`)
	placeholder := regexp.MustCompile(`(//|#) CONNECT`)
	var holders, manual [][]string
	for language, extension := range map[string]string{"js": ".mjs", "python": ".py"} {
		source, err := os.ReadFile("testdata/holder" + extension)
		must(t, err)
		holders = append(holders, w.program("holder"+extension, string(source)))
		source, err = os.ReadFile("testdata/flooder" + extension)
		must(t, err)
		example := login.ReplaceAllString(fromManual(t, "(?s)# Connect a program.*?```"+language+"\n(.*?)```"), "")
		if language == "python" {
			example = strings.ReplaceAll(example, "\n", "\n    ")
		}
		manual = append(manual, w.program("flooder"+extension, placeholder.ReplaceAllLiteralString(string(source), example)))
	}
	for i, s := range servers {
		(&fleet{t: t, servers: servers}).untilHealth(i, true, time.Minute)
		t.Run(fmt.Sprint("n", i, "-cut-off"), func(t *testing.T) {
			defer network.Heal()
			survive(t, s, holders, "idle", func() { network.Isolate(i, len(servers)) })
		})
		(&fleet{t: t, servers: servers}).untilHealth(i, true, time.Minute)
	}
	// A frozen server stops reading, so its clients cannot get rid of what they have sent.
	t.Run("frozen", func(t *testing.T) {
		s := servers[(untilLeader(t, servers, "bank")+1)%len(servers)]
		defer func() { must(t, s.Signal(syscall.SIGCONT)) }()
		survive(t, s, slices.Concat(holders, manual), "flood", func() { must(t, s.Signal(syscall.SIGSTOP)) })
	})
}

// survive starts programs on one server. Each prints "ready", waits for its input to end, and must then succeed.
func survive(t *testing.T, s *process.Server, commands [][]string, mode string, inject func()) {
	var done sync.WaitGroup
	injected := make(chan struct{})
	defer done.Wait()
	defer close(injected)
	for i, command := range commands {
		var stderr strings.Builder
		cmd := commandAt(t, s.URL(), command, fmt.Sprint(t.Name(), "/", i), mode)
		cmd.Stderr = &stderr
		stdin, err := cmd.StdinPipe()
		must(t, err)
		stdout, err := cmd.StdoutPipe()
		must(t, err)
		must(t, cmd.Start())
		bufio.NewScanner(stdout).Scan()
		done.Go(func() {
			<-injected
			_ = stdin.Close() // Wait reports a program that has failed.
			if err := cmd.Wait(); err != nil {
				t.Errorf("%s: %v\n%s", cmd, err, &stderr)
			}
		})
	}
	inject()
}
