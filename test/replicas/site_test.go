package replicas

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// site is a cluster with the built-in replica default, a standalone nats-server, and a shell that reaches both.
type site struct {
	*process.Cluster
	js   jetstream.JetStream
	root string
	env  []string
}

// prelude defines the programs of a script. $OLD is the nats-server.
const prelude = `set -e
cleat() { "$CLEAT" "$@"; }
nats() { "$NATS" "$@"; }
py() { "$PYTHON" -B declare.py "$@"; }
js() { node declare.mjs "$@"; }
console() { node "$ROOT/internal/monitor/console/web/test/replicas.js" "$CONSOLE" "$@"; }
`

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func newSite(t *testing.T, o process.Options) *site {
	root, err := process.Root()
	must(t, err)
	cleat, err := process.Command()
	must(t, err)
	tool, err := process.Tool()
	must(t, err)
	reference, err := process.Reference()
	must(t, err)
	old, err := process.OpenCommand(t.TempDir(), "", reference)
	must(t, err)
	t.Cleanup(old.Kill)
	o.Profile, o.DefaultReplicas = process.Bare, true
	s := &site{Cluster: process.Start(t, o), root: root}
	s.js, err = jetstream.New(s.Servers[0].Connect(t), jetstream.WithDefaultTimeout(time.Minute))
	must(t, err)
	s.env = append(s.Env(""), "CLEAT="+cleat[0], "NATS="+tool, "OLD="+old.URL(), "ROOT="+root, "CONSOLE=http://"+s.Servers[0].HTTP+"/console/")
	return s
}

// installClients prepares the programs py, js and console.
func (s *site) installClients(t *testing.T) {
	browser, err := exec.LookPath(cmp.Or(os.Getenv("CHROMIUM"), "chromium"))
	if err != nil {
		t.Skip("Chromium is missing; on Debian: apt-get install chromium")
	}
	must(t, os.CopyFS(s.Dir, os.DirFS("testdata")))
	must(t, os.MkdirAll(filepath.Join(s.Dir, "node_modules/@cleatkv"), 0o700))
	for link, target := range map[string]string{
		"node_modules/@cleatkv/client": "clients/js-client",
		"node_modules/@nats-io":        "compat/js/node_modules/@nats-io",
		"cleatkv":                      "clients/python/src/cleatkv",
		"cleat_lock":                   "clients/python/src/cleat_lock",
	} {
		_, err := os.Stat(filepath.Join(s.root, target))
		if err != nil {
			t.Skip("the clients are missing: run make deps")
		}
		must(t, os.Symlink(filepath.Join(s.root, target), filepath.Join(s.Dir, link)))
	}
	s.env = append(s.env, "PYTHON="+process.Python(t), "CONSOLE_BROWSER="+browser)
}

// try runs a script in which $B is the name, and returns both of its outputs.
func (s *site) try(name, script string) (string, error) {
	cmd := exec.Command("sh", "-c", prelude+script)
	cmd.Dir, cmd.Env = s.Dir, append(slices.Clip(s.env), "B="+name)
	out, err := cmd.CombinedOutput()
	return string(out), err
}

// run runs a script that must succeed and print the texts.
func (s *site) run(t *testing.T, script string, texts ...string) {
	t.Helper()
	out, err := s.try("b", script)
	if err != nil || !containsAll(out, texts) {
		t.Fatalf("%s: %v, want %q in:\n%s", script, err, texts, out)
	}
}

// fail runs a script that must fail and print the texts.
func (s *site) fail(t *testing.T, script string, texts ...string) {
	t.Helper()
	out, err := s.try("b", script)
	if err == nil || !containsAll(out, texts) {
		t.Fatalf("%s: %v, want a failure with %q in:\n%s", script, err, texts, out)
	}
}

func containsAll(out string, texts []string) bool {
	return !slices.ContainsFunc(texts, func(text string) bool { return !strings.Contains(out, text) })
}

// expect waits until a stream has that many current replicas, and reports the other count to NATS clients.
func (s *site) expect(t *testing.T, stream string, has, reports int) {
	t.Helper()
	wait.For(t, "the replica counts of "+stream, func() error {
		st, err := s.js.Stream(t.Context(), stream)
		if err != nil {
			return err
		}
		info := st.CachedInfo()
		behind := slices.ContainsFunc(info.Cluster.Replicas, func(p *jetstream.PeerInfo) bool { return !p.Current })
		if members := len(info.Cluster.Replicas) + 1; members != has || info.Config.Replicas != reports || behind {
			return fmt.Errorf("it has %d replicas and reports %d, want %d and %d; behind: %t", members, info.Config.Replicas, has, reports, behind)
		}
		return nil
	})
}

// deleteAll deletes the last buckets of account A, and waits until every server has counted the freed quota.
func (s *site) deleteAll(t *testing.T, buckets string) {
	t.Helper()
	s.run(t, "for b in "+buckets+"; do cleat kv del $b --force; done")
	for _, server := range s.Servers {
		wait.For(t, "the quota to be free", func() error {
			page, err := server.Get("/metrics")
			if err == nil && !quotaFree.MatchString(page) {
				err = errors.New("a server still counts the deleted buckets")
			}
			return err
		})
	}
}

var quotaFree = regexp.MustCompile(`(?m)storage_quota_used_ratio\{account="A".*storage="file".*\} 0$`)
