//go:build linux

package files

import (
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// fleet is an aged cluster, a CI job with a directory of rules, and hosts that run Prometheus.
type fleet struct {
	host
	*process.Aged
	hosts []*monitor
}

// monitor is a host with Prometheus and its export.
type monitor struct {
	host
	name, addr string
	export     *process.Program
}

// addUser adds a user as an operator does. The servers know it after their next restart.
func (f *fleet) addUser(name string, grants ...string) {
	f.write("prod/passwords/"+name, process.Password)
	args := []string{"init", "prod", "--add-user", name}
	for _, grant := range grants {
		args = append(args, "--grant", grant)
	}
	f.run(f.Cleat("", args...))
	for i := range f.Servers {
		f.check(f.Configure(i))
	}
}

func (f *fleet) addMonitor(name string) {
	addr, err := port.Address()
	f.check(err)
	m := &monitor{host: host{f.t, f.t.TempDir()}, name: name, addr: addr}
	m.write("prometheus.yml", "rule_files: [rules/*.yml]\n")
	m.serve("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.enable-lifecycle", "--web.listen-address="+addr)
	f.addUser(name, "read:fleet:files.rules", "write:rollout:"+name+".>")
	f.hosts = append(f.hosts, m)
}

// startExport starts a host's export. The file "hang" stops its check, and the file "broken" its reload.
func (f *fleet) startExport(m *monitor) {
	m.awaitPage(m.addr+"/-/ready", "Ready")
	cmd := f.Cleat(m.name, "kv", "export", "fleet", "files.rules", "--dir", "rules", "--watch", "--report", "rollout", "--host", m.name,
		"--check", `promtool check rules "$CLEAT_FILE"/*.yml && while [ -e hang ]; do echo hanging; sleep 0.2; done`, "--check-timeout", "2m",
		"--exec", "test ! -e broken && curl -fsS -X POST "+m.addr+"/-/reload")
	cmd.Dir = m.dir
	m.export = process.Background(f.t, cmd)
}

func (f *fleet) ci(line string) *exec.Cmd { return f.Cleat("ci", strings.Fields(line)...) }

// release stores a directory with one file for each group of rules, and returns its revision. The group "bad" is invalid.
func (f *fleet) release(groups ...string) (revision uint64) {
	f.check(os.RemoveAll(filepath.Join(f.dir, "rules")))
	f.check(os.Mkdir(filepath.Join(f.dir, "rules"), 0o700))
	for _, group := range groups {
		expr := map[bool]string{false: "up", true: "up{"}[group == "bad"]
		f.write("rules/"+group+".yml", fmt.Sprintf("groups: [{name: %s, rules: [{record: r, expr: %q}]}]\n", group, expr))
	}
	wait.For(f.t, "the put", func() error { // A leader may be missing.
		out, err := process.Output(f.ci("kv put fleet files.rules --dir rules/ --if-changed -o json"))
		if err != nil {
			return err
		}
		return json.Unmarshal([]byte(out), &struct{ Revision *uint64 }{&revision})
	})
	return revision
}

func (f *fleet) startRollout(flags string) *process.Program {
	return process.Background(f.t, f.ci("kv rollout fleet files.rules --reports rollout "+flags))
}

// expectRollout runs a rollout to its end.
func (f *fleet) expectRollout(flags string, code int, text string) {
	f.t.Helper()
	p := f.startRollout(flags)
	p.AwaitExit(f.t, code)
	p.AwaitLog(f.t, text)
}

// expectLoaded asks each Prometheus once, because a rollout that has succeeded leaves nothing to wait for.
func (f *fleet) expectLoaded(hosts []*monitor, want ...string) {
	f.t.Helper()
	for _, m := range hosts {
		reply, err := http.Get("http://" + m.addr + "/api/v1/rules")
		f.check(err)
		body, err := io.ReadAll(reply.Body)
		f.check(err)
		f.check(reply.Body.Close())
		var page struct {
			Data struct{ Groups []struct{ Name string } }
		}
		f.check(json.Unmarshal(body, &page))
		var got []string
		for _, group := range page.Data.Groups {
			got = append(got, group.Name)
		}
		slices.Sort(got)
		if !slices.Equal(got, want) {
			f.t.Fatalf("%s has loaded %q, want %q", m.name, got, want)
		}
	}
}

func (f *fleet) expectDone(groups ...string) {
	f.t.Helper()
	f.expectRollout("--wait 1m", cli.ExitOK, "applied")
	f.expectLoaded(f.hosts, groups...)
}

// awaitStates waits for the reports that a rollout would not, because it ends at the first failure.
func (f *fleet) awaitStates(want string) {
	f.t.Helper()
	wait.For(f.t, want, func() error {
		out, err := process.Output(f.ci("kv rollout fleet files.rules --reports rollout -o json"))
		var rows []struct{ State string }
		if err == nil && (json.Unmarshal([]byte(out), &rows) != nil || fmt.Sprint(rows) != want) {
			err = fmt.Errorf("got %s", out)
		}
		return err
	})
}

func (f *fleet) reportWrites() uint64 {
	stream, err := f.JS.Stream(f.t.Context(), "KV_rollout")
	f.check(err)
	return stream.CachedInfo().State.LastSeq
}

func (f *fleet) killLeader() *process.Server {
	stream, err := f.JS.Stream(f.t.Context(), "KV_fleet")
	f.check(err)
	leader := f.Servers[slices.IndexFunc(f.Servers, func(s *process.Server) bool { return s.Name == stream.CachedInfo().Cluster.Leader })]
	leader.Kill()
	return leader
}

func TestRulesReachThreePrometheusServers(t *testing.T) {
	requirePrograms(t, "prometheus", "promtool", "curl")
	t.Parallel()
	aged := process.StartAged(t, process.AgedOptions{Replicated: true, Day: time.Second})
	f := &fleet{host: host{t, aged.Dir}, Aged: aged}
	bucket := f.Add(t, "fleet", process.Busy)
	f.run(f.Cleat(process.App, "kv", "add", "rollout"))
	f.addUser("ci", "read+write:fleet", "read+write:rollout")
	for _, name := range []string{"web1", "web2", "web3"} {
		f.addMonitor(name)
	}
	web2, web3 := f.hosts[1], f.hosts[2]
	f.check(os.Mkdir(filepath.Join(f.dir, "rules"), 0o700))
	f.write("rules/old.yml", "groups: [{name: old, rules: [{record: r, expr: up}]}]\n")
	f.run(f.Cleat(process.App, "kv", "put", "fleet", "files.rules", "--dir", "rules"))
	f.Age(t)
	bucket.Hold(t)

	t.Log("the hosts start")
	f.expectRollout("--wait 0s", cli.ExitUnavailable, "no host reports")
	for _, m := range f.hosts {
		f.startExport(m)
	}
	f.expectRollout("--wait 1m --hosts web1,web2,web3", cli.ExitOK, "applied")
	f.expectLoaded(f.hosts, "old")
	f.expectRollout("--wait 0s --hosts web1,web4", cli.ExitUnavailable, "1 host: web4")

	t.Log("a bad file, and the rollback to a value that is older than the retention window")
	bad := f.release("bad", "new")
	f.expectRollout("--wait 1m", cli.ExitGeneral, "check failed")
	f.awaitStates("[{check failed} {check failed} {check failed}]")
	f.expectLoaded(f.hosts, "old")
	preview := f.run(f.ci(fmt.Sprintf("kv rollback fleet files.rules --before %d --dry-run", bad)))
	if !strings.Contains(preview, "bad.yml: deleted file") || !strings.Contains(preview, "+groups: [{name: old") {
		t.Errorf("the preview is\n%s", preview)
	}
	f.run(f.ci(fmt.Sprintf("kv rollback fleet files.rules --before %d --force", bad)))
	f.expectDone("old")

	t.Log("an added and a deleted file")
	writes := f.reportWrites()
	f.release("a", "old")
	f.expectDone("a", "old")
	if first := f.release("a"); f.release("a") != first {
		t.Error("an equal tree was written again")
	}
	f.expectDone("a")
	if writes = f.reportWrites() - writes; writes != 2*3*2 { // Each host has a permanent and a live report.
		t.Errorf("two changes cost %d reports", writes)
	}

	t.Log("a failed reload")
	web2.write("broken", "")
	f.release("b")
	f.expectRollout("--wait 1m", cli.ExitGeneral, "failed on 1 host: web2")
	f.awaitStates("[{applied} {reload failed} {applied}]")
	f.check(os.Remove(filepath.Join(web2.dir, "broken")))
	f.awaitStates("[{applied} {applied} {applied}]")
	f.expectDone("b")

	t.Log("an export is killed during its check")
	web3.write("hang", "")
	f.release("c")
	web3.export.AwaitLog(t, "hanging")
	web3.export.Kill()
	f.check(os.Remove(filepath.Join(web3.dir, "hang")))
	f.awaitStates("[{applied} {applied} {pending}]")
	f.expectRollout("--wait 1s", cli.ExitUnavailable, "1 host: web3")
	f.expectLoaded(f.hosts[2:], "b")

	t.Log("a failover during the wait")
	waiting := f.startRollout("--wait 2m")
	leader := f.killLeader()
	f.release("d")
	f.expectRollout("--wait 1m --hosts web1,web2", cli.ExitOK, "applied")
	if waiting.Exited() {
		t.Fatalf("the rollout has ended without web3:\n%s", waiting.Log())
	}
	f.startExport(web3)
	waiting.AwaitExit(t, cli.ExitOK)
	f.expectLoaded(f.hosts, "d")
	if beside, _ := filepath.Glob(filepath.Join(web3.dir, ".*")); len(beside) != 1 {
		t.Errorf("the crash has left %q", beside)
	}
	f.check(leader.Start())
	wait.For(t, "the killed server", leader.Healthy)

	t.Log("a host is retired")
	f.check(web3.export.Signal(syscall.SIGTERM))
	<-web3.export.Done()
	f.run(f.ci("kv del rollout web3.* --force"))
	f.hosts = f.hosts[:2]
	f.release("e")
	f.expectDone("e")
	if testing.Short() {
		return
	}

	t.Log("the bucket is restored")
	f.run(f.Cleat(process.Backup, "backup", "create", "copy", "fleet"))
	f.release("f")
	f.expectDone("f")
	f.run(f.Cleat(process.App, "kv", "del", "fleet", "--force"))
	f.run(f.Cleat(process.App, "backup", "restore", "copy", "--bucket", "fleet"))
	f.expectDone("e")
}
