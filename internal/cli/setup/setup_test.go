package setup

import (
	"crypto/tls"
	"crypto/x509"
	"fmt"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/config"
)

var hosts = []string{"n1.example.com", "192.0.2.2", "2001:db8::3"}

func files(dir string) map[string]string {
	all := map[string]string{}
	fs.WalkDir(os.DirFS(dir), ".", func(name string, _ fs.DirEntry, _ error) error {
		if data, err := os.ReadFile(filepath.Join(dir, name)); err == nil {
			all[name] = string(data)
		}
		return nil
	})
	return all
}

func run(t *testing.T, dir string, o Options, now time.Time) (map[string]string, string) {
	t.Helper()
	r, err := Run(dir, o, now)
	if err != nil {
		t.Fatal(err)
	}
	return files(dir), fmt.Sprint(r.Warnings)
}

func checkHost(t *testing.T, dir, host string, now time.Time) {
	t.Helper()
	c, err := config.Load(&config.Flags{ConfigFile: filepath.Join(dir, host, "cleat.conf"), Strict: true})
	if err != nil || len(c.Warnings) > 0 || !c.Cluster.ExplicitBootstrap || c.KV.MinReplicas != 3 {
		t.Fatalf("%s: %v, %+v", host, err, c)
	}
	pair, err := tls.LoadX509KeyPair(c.TLS.CertFile, c.TLS.KeyFile)
	if err != nil {
		t.Fatal(err)
	}
	roots := x509.NewCertPool()
	roots.AppendCertsFromPEM([]byte(files(dir)["ca.pem"]))
	if _, err := pair.Leaf.Verify(x509.VerifyOptions{DNSName: host, Roots: roots, CurrentTime: now}); err != nil {
		t.Error(err)
	}
}

func TestSecretsStayWhereTheyBelong(t *testing.T) {
	dir := t.TempDir()
	all, _ := run(t, dir, Options{Hosts: hosts, Backup: "s3://b/p"}, time.Now())
	for _, host := range hosts {
		checkHost(t, dir, host, time.Now())
	}
	for _, secret := range []string{"ca-key.pem", "passwords/app", "passwords/admin", "passwords/backup", hosts[0] + "/server-key.pem"} {
		for name, text := range all {
			if !strings.Contains(text, strings.TrimSpace(all[secret])) {
				continue
			}
			if info, _ := os.Stat(filepath.Join(dir, name)); info.Mode() != 0o600 {
				t.Errorf("%s has mode %v", name, info.Mode())
			}
			if name != secret && !strings.HasPrefix(name, "contexts/") && (secret != "passwords/backup" || filepath.Base(name) != "backup.env") {
				t.Errorf("%s contains %s", name, secret)
			}
		}
	}
}

func TestLaterRunsKeepSecretsAndEdits(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	before, _ := run(t, dir, Options{Hosts: hosts}, now)
	later := now.AddDate(3, 0, 0)
	renewed, _ := run(t, dir, Options{}, later)
	checkHost(t, dir, hosts[0], later)
	for name := range renewed {
		if changed := before[name] != renewed[name]; changed != (name == stateFile || strings.HasSuffix(name, "ids") || filepath.Base(name) == "server.pem") {
			t.Errorf("%s changed: %v", name, changed)
		}
	}

	edited := []string{"users.conf", hosts[0] + "/cleat.conf", hosts[0] + "/routes.conf"}
	for _, name := range edited {
		os.WriteFile(filepath.Join(dir, name), []byte(before[name]+"# mine\n"), 0o600)
	}
	os.Remove(filepath.Join(dir, "passwords/admin"))
	after, warnings := run(t, dir, Options{Hosts: []string{"N1.example.org"}, Remove: hosts[2:]}, now)
	checkHost(t, dir, "n1.example.org", now)
	for _, name := range append(edited, hosts[1]+"/users.conf") {
		if strings.Replace(after[name], "\n    include pins.conf\n ", "", 1) != before[name]+"# mine\n" {
			t.Errorf("%s lacks the edit", name)
		}
	}
	for _, name := range []string{hosts[0] + "/routes.conf.new", hosts[1] + "/routes.conf", "contexts/app.json", "prometheus/prometheus.yml"} {
		if !strings.Contains(after[name], "n1.example.org") || strings.Contains(after[name], hosts[2]) {
			t.Errorf("%s:\n%s", name, after[name])
		}
	}
	if !strings.Contains(warnings, "routes.conf.new") || after["passwords/admin"] != "" || strings.Contains(after["n1.example.org/cleat.conf"], `"n1"`) {
		t.Errorf("a warning is missing, a password was replaced or a name was reused: %s", warnings)
	}

	os.Remove(filepath.Join(dir, "ca-key.pem"))
	before = files(dir)
	if _, err := Run(dir, Options{Hosts: []string{"n9"}}, now); err == nil || !maps.Equal(before, files(dir)) {
		t.Errorf("a host was added without the authority's key: %v", err)
	}
}

func TestWarnsOfDirectoriesThatSystemdHides(t *testing.T) {
	_, warnings := run(t, t.TempDir(), Options{Hosts: hosts, DataDir: "/home/cleat", Backup: "/homes/backup"}, time.Now())
	if !strings.Contains(warnings, "cannot use /home/cleat") || strings.Contains(warnings, "cannot use /homes") {
		t.Error(warnings)
	}
}

func TestBadInputWritesNothing(t *testing.T) {
	cases := []Options{{}, {Hosts: hosts[:2]}, {Hosts: hosts, Port: 65000}, {Hosts: hosts, DataDir: "data"}, {Hosts: hosts, Remove: []string{"x"}},
		{Hosts: hosts, Backup: "/b", BackupEnv: map[string]string{"A": "x\nB=y"}}}
	for _, host := range []string{"", "..", "../x", "a b", "a:4222", "nats://a", "-a", "10.0.0.256", "0.0.0.0", "contexts", "N1.example.com.", `a"`, "*.a"} {
		cases = append(cases, Options{Hosts: append([]string{host}, hosts...)})
	}
	for _, target := range []string{"s3://", "gs://b", "backups", "/", "/a b", "s3://k:s@b", "/var/lib/cleat/b"} {
		cases = append(cases, Options{Hosts: hosts, Backup: target})
	}
	dir := filepath.Join(t.TempDir(), "prod")
	for _, o := range cases {
		_, err := Run(dir, o, time.Now())
		if _, missing := os.Stat(dir); err == nil || missing == nil {
			t.Fatalf("%+v: %v", o, err)
		}
	}
}

func TestEveryPlaceholderIsFilled(t *testing.T) {
	all, _ := run(t, t.TempDir(), Options{Hosts: hosts, Backup: "/backup"}, time.Now())
	for name, text := range all {
		if name != "prometheus/alerts.yml" && strings.Contains(text, "{{") {
			t.Errorf("%s:\n%s", name, text)
		}
	}
}

func TestInterruptedRunLeavesNoEdits(t *testing.T) {
	dir, now := t.TempDir(), time.Now()
	for _, blocked := range []string{hosts[1], prometheusDir} { // A dangling link reads as missing, but fails a write.
		link := filepath.Join(dir, blocked)
		if err := os.Symlink("nowhere", link); err != nil {
			t.Fatal(err)
		}
		if _, err := Run(dir, Options{Hosts: hosts}, now); err == nil || files(dir)[hosts[0]+"/server-key.pem"] == "" {
			t.Fatalf("the run did not fail midway: %v", err)
		}
		os.Remove(link)
	}
	if all, warnings := run(t, dir, Options{Hosts: hosts}, now); strings.Contains(warnings, "edit") || all[journalFile] != "" {
		t.Errorf("warnings: %s; journal: %s", warnings, all[journalFile])
	}
	later := now.AddDate(3, 0, 0)
	run(t, dir, Options{}, later)
	for _, host := range hosts {
		checkHost(t, dir, host, later)
	}
}

func TestRunRemovesTheTemporaryFileOfAKilledRun(t *testing.T) {
	dir := t.TempDir()
	run(t, dir, Options{Hosts: hosts}, time.Now())
	left := hosts[0] + "/.server-key.pem.tmp"
	if err := os.Rename(filepath.Join(dir, hosts[0], "server-key.pem"), filepath.Join(dir, left)); err != nil {
		t.Fatal(err)
	}
	os.Remove(filepath.Join(dir, hosts[0], "server.pem")) // It is written after the key.
	if all, _ := run(t, dir, Options{}, time.Now()); all[left] != "" {
		t.Errorf("%s remains", left)
	}
}
