//go:build linux

package files

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/port"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

const nginxConf = `daemon off;
pid nginx.pid;
events {}
http {
  access_log off;
  client_body_temp_path tmp; proxy_temp_path tmp; fastcgi_temp_path tmp; uwsgi_temp_path tmp; scgi_temp_path tmp;
  upstream web { %s}
  server { listen %s; location / { proxy_pass http://web; } }
}
`

// prometheusConf returns a file in the layout of an export. Each version changes hundreds of keys, and renames one.
func prometheusConf(version int, target string) string {
	var b strings.Builder
	fmt.Fprintf(&b, "global:\n  scrape_interval: 1h\n  external_labels:\n    release%d: \"1\"\n", version)
	for i := range 500 {
		fmt.Fprintf(&b, "    label%d: v%d\n", i, version)
	}
	fmt.Fprintf(&b, `rule_files: []
scrape_configs:
  - job_name: self
    sample_limit: 1000
    honor_labels: true
    static_configs:
      - targets:
          - %s
`, target)
	return b.String()
}

// site is a cluster, and a host whose Prometheus and nginx get their files from it.
type site struct {
	host
	cluster           *process.Cluster
	promAddr, webAddr string
	good              []string // the files that a service may load
}

func (s *site) cleat(line string, more ...string) *exec.Cmd {
	return s.cluster.Cleat(process.App, append(strings.Fields(line), more...)...)
}

// must repeats a command until it succeeds, because a leader may be missing.
func (s *site) must(line string) {
	s.t.Helper()
	wait.For(s.t, line, func() error {
		_, err := process.Output(s.cleat(line))
		return err
	})
}

// release writes a version of Prometheus's file, and returns the command line that imports it.
func (s *site) release(version int) string {
	text := prometheusConf(version, s.promAddr)
	s.good = append(s.good, text)
	s.write("source.yml", text)
	return "kv import fleet source.yml --prefix prom --nested --prune prom.> --force"
}

// register replaces the web servers with two that answer with name.
func (s *site) register(name string) {
	var keys, servers string
	for i := range 2 {
		backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) { fmt.Fprint(w, name) }))
		s.t.Cleanup(backend.Close)
		keys += fmt.Sprintf("%s%d: %s\n", name, i, backend.Listener.Addr())
		servers += fmt.Sprintf("server %s; ", backend.Listener.Addr())
	}
	s.good = append(s.good, fmt.Sprintf(nginxConf, servers, s.webAddr))
	s.write("web.yml", keys)
	s.must("kv import fleet web.yml --prefix services.web --prune > --force")
}

func (s *site) awaitServices(version int, backend string) {
	s.t.Helper()
	s.awaitPage(s.promAddr+"/api/v1/status/config", fmt.Sprint("release", version))
	s.awaitPage(s.webAddr, backend)
}

// killLeaderDuring kills the bucket's leader when the first write of an import has reached it.
func (s *site) killLeaderDuring(line string) {
	login := nats.UserInfo(process.App, process.Password)
	js, err := jetstream.New(s.cluster.Servers[0].Connect(s.t, login))
	s.check(err)
	leader := -1
	wait.True(s.t, "a leader", func() bool {
		if stream, err := js.Stream(s.t.Context(), "KV_fleet"); err == nil {
			leader = slices.IndexFunc(s.cluster.Servers, func(p *process.Server) bool { return p.Name == stream.CachedInfo().Cluster.Leader })
		}
		return leader >= 0
	})
	victim := s.cluster.Servers[leader]
	nc := victim.Connect(s.t, login)
	writes, err := nc.SubscribeSync("$KV.fleet.prom.>")
	s.check(err)
	s.check(nc.FlushTimeout(wait.Timeout))
	importer := process.Background(s.t, s.cleat(line, "-s", victim.URL()))
	_, err = writes.NextMsg(wait.Timeout)
	s.check(err)
	victim.Kill()
	state, err := importer.Wait(2 * time.Minute)
	s.check(err)
	s.t.Logf("the import ended with %s:\n%s", state, importer.LogTail(4))
	s.check(victim.Start())
	wait.For(s.t, "the killed server", victim.Healthy)
}

func TestServicesLoadOnlyGoodFiles(t *testing.T) {
	requirePrograms(t, "prometheus", "promtool", "nginx")
	t.Parallel()
	c := process.Start(t, process.Options{})
	s := &site{host: host{t, c.Dir}, cluster: c}
	for _, addr := range []*string{&s.promAddr, &s.webAddr} {
		var err error
		*addr, err = port.Address()
		s.check(err)
	}
	s.must("kv add fleet")
	s.must(s.release(1))
	s.register("red")
	s.write("nginx.tmpl", fmt.Sprintf(nginxConf, `{{range tree "web"}}server {{.}}; {{end}}`, s.webAddr))
	const promExport = "kv export fleet --prefix prom --nested --file prometheus.yml"
	const webExport = "kv export fleet --prefix services --template nginx.tmpl --file nginx.conf"
	s.must(promExport)
	s.must(webExport)
	prometheus := s.serve("prometheus", "--config.file=prometheus.yml", "--storage.tsdb.path=tsdb", "--web.listen-address="+s.promAddr)
	nginx := s.serve("nginx", "-e", "stderr", "-p", s.dir, "-c", "nginx.conf")
	s.awaitServices(1, "red")
	// The check keeps a copy of each file that it accepts, so the test sees even those that are replaced before a reload.
	watch := func(line, check string, service *process.Program) *process.Program {
		p := process.Background(t, s.cleat(line, "--watch", "--debounce", "0s", "--exec", fmt.Sprint("kill -HUP ", service.Pid()),
			"--check", check+` "$CLEAT_FILE" && cp "$CLEAT_FILE" accepted.$$`))
		p.AwaitLog(t, "written to")
		return p
	}
	promWatch, webWatch := watch(promExport, "promtool check config", prometheus), watch(webExport, `nginx -t -e stderr -p "$PWD" -c`, nginx)

	t.Log("bad values")
	s.must("kv put fleet prom.global.scrape_interval soon")
	promWatch.AwaitLog(t, "the check failed")
	s.must("kv put fleet prom.scrape_configs.0.sample_limit many")
	promWatch.AwaitLog(t, "no integer")
	s.must("kv put fleet services.web.bad 127.0.0.1:99999")
	webWatch.AwaitLog(t, "the check failed")
	s.must(s.release(2))
	s.register("green")
	s.awaitServices(2, "green")
	s.must("backup create backups fleet")

	t.Log("a leader dies during an import")
	s.killLeaderDuring(s.release(3))
	s.must(s.release(3))
	s.register("blue")
	s.awaitServices(3, "blue")

	t.Log("the bucket is deleted, recreated and restored")
	s.must("kv del fleet --force")
	s.must("kv add fleet")
	promWatch.AwaitLog(t, "no key matches")
	webWatch.AwaitLog(t, "no key matches")
	s.must("kv put fleet prom.global.scrape_interval 1m") // promtool would accept a file with only this.
	promWatch.AwaitLog(t, "has vanished")
	s.awaitServices(3, "blue")
	s.must("kv del fleet --force")
	s.must("backup restore backups --bucket fleet")
	s.awaitServices(2, "green")

	accepted, err := filepath.Glob(filepath.Join(s.dir, "accepted.*"))
	s.check(err)
	if len(accepted) < 6 {
		t.Errorf("only %d files were checked", len(accepted))
	}
	for _, path := range accepted {
		if text := s.read(filepath.Base(path)); !slices.Contains(s.good, text) {
			t.Errorf("a service got a file that was never released:\n%s", text)
		}
	}
	if strings.Contains(prometheus.Log(), "Error reloading") || strings.Contains(nginx.Log(), "[emerg]") {
		t.Error("a service refused its file")
	}
}
