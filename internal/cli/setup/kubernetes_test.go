package setup

import (
	"encoding/base64"
	"maps"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/internal/config"
)

var onKubernetes = Kubernetes{Namespace: "123", Image: "registry.example.com:5000/cleat:1"}

func newKubernetes(t *testing.T) (dir string, all map[string]string) {
	dir = filepath.Join(t.TempDir(), "prod")
	all, _ = run(t, dir, Options{Kubernetes: onKubernetes, Backup: "s3://b/p", BackupEnv: map[string]string{"KEY": `a "b" $c`},
		AddUser: "Web_1", Grants: []string{"read:b"}}, time.Now())
	return dir, all
}

func TestKustomization(t *testing.T) {
	_, all := newKubernetes(t)
	mounted := t.TempDir()
	for name, text := range all {
		if path.Ext(name) == ".yaml" {
			if err := yaml.Unmarshal([]byte(text), new(map[string]any)); err != nil {
				t.Errorf("%s: %v", name, err)
			}
		}
		if !strings.HasPrefix(name, "kubernetes/") {
			continue
		}
		password := strings.TrimSpace(all["passwords/admin"])
		for _, private := range []string{"PRIVATE KEY", "$2a$", `a "b"`, password, base64.StdEncoding.EncodeToString([]byte(password))} {
			if strings.Contains(text, private) && path.Dir(name) != secretsDir {
				t.Errorf("%s contains %s", name, private)
			}
		}
		if text == all["ca-key.pem"] || strings.Contains(text, "{{") || strings.Contains(text, "new-cluster") {
			t.Errorf("%s:\n%s", name, text)
		}
		os.WriteFile(filepath.Join(mounted, path.Base(name)), []byte(text), 0o600)
	}
	if env := all["kubernetes/secrets/backup.env"]; !strings.Contains(env, "\nKEY=a \"b\" $c\n") {
		t.Error(env)
	}

	const pod = "cleat-prod-7.cleat-prod-headless.123.svc"
	t.Setenv("POD_NAME", "cleat-prod-7")
	t.Setenv("ROUTE_ADDRESS", pod+":6222")
	c, err := config.Load(&config.Flags{ConfigFile: filepath.Join(mounted, "cleat.conf"), Strict: true})
	if err != nil || len(c.Warnings) > 0 || !c.Cluster.ExplicitBootstrap || c.KV.MinReplicas != 3 || c.Cluster.Advertise != pod+":6222" {
		t.Fatalf("%v, %+v", err, c)
	}
	for _, name := range []string{pod, "cleat-prod", "cleat-prod.123.svc", "cleat-prod.123.svc.cluster.local", "localhost", "127.0.0.1"} {
		if !covers(parseCertificates([]byte(all["kubernetes/secrets/server.pem"]))[0], name) {
			t.Errorf("the certificate lacks %s", name)
		}
	}
}

func TestEditedStoreDirStaysOnTheVolume(t *testing.T) {
	_, all := newKubernetes(t)
	var set struct {
		Spec struct {
			Template struct {
				Spec struct{ Containers []struct{ Args []string } }
			}
		}
	}
	if err := yaml.Unmarshal([]byte(all["kubernetes/statefulset.yaml"]), &set); err != nil {
		t.Fatal(err)
	}
	if args := set.Spec.Template.Spec.Containers[0].Args; !slices.Contains(args, "--store_dir=/data") {
		t.Errorf("the server's arguments are %q", args)
	}
}

func TestFinishedRolloutCannotBeUndone(t *testing.T) {
	_, all := newKubernetes(t)
	if !strings.Contains(all["kubernetes/statefulset.yaml"], "\n  revisionHistoryLimit: 0\n") {
		t.Error("the StatefulSet keeps revisions with revoked passwords")
	}
}

func TestChangesOnKubernetes(t *testing.T) {
	dir, before := newKubernetes(t)
	expect := func(o Options, want ...string) {
		t.Helper()
		after, _ := run(t, dir, o, time.Now())
		var changed []string
		for _, name := range slices.Sorted(maps.Keys(before)) {
			if base := path.Base(name); strings.HasPrefix(name, "kubernetes/") && after[name] != before[name] && base != "ids" && base != "installed.yaml" {
				changed = append(changed, base)
			}
		}
		if _, err := OpenDeployment(dir, time.Now()); err != nil || !slices.Equal(changed, want) {
			t.Errorf("%+v changed %v, want %v; %v", o, changed, want, err)
		}
		before = after
	}
	expect(Options{Kubernetes: Kubernetes{Servers: 5}}, "kustomization.yaml")
	expect(Options{Rotate: []string{"backup"}}, "backup.json", "hashes.conf", "user-backup.yaml")
	os.RemoveAll(filepath.Join(dir, "passwords")) // They are in a vault.
	expect(Options{}, "server.pem")
	expect(Options{RemoveUsers: []string{"Web_1"}}, "kustomization.yaml", "hashes.conf", "user-Web_1.yaml", "users.conf")

	for name, message := range map[string]string{"users.conf": "out of date", "ca.pem": "out of date", "kubernetes/secrets/ids": "different runs"} {
		os.WriteFile(filepath.Join(dir, name), []byte(before[name]+"# edit\n"), 0o600)
		if _, err := OpenDeployment(dir, time.Now()); err == nil || !strings.Contains(err.Error(), message) {
			t.Errorf("after an edit of %s: %v", name, err)
		}
		os.WriteFile(filepath.Join(dir, name), []byte(before[name]), 0o600)
	}
}

func TestBadOptionsOnKubernetes(t *testing.T) {
	existing, _ := newKubernetes(t)
	os.WriteFile(filepath.Join(existing, "kubernetes/kustomization.yaml"), []byte("edited"), 0o600)
	os.RemoveAll(filepath.Join(existing, "passwords")) // Checking them is slow.
	onHosts, fresh := t.TempDir(), t.TempDir()
	run(t, onHosts, Options{Hosts: hosts}, time.Now())
	for _, c := range []struct {
		dir     string
		o       Options
		message string
	}{
		{fresh, Options{Kubernetes: Kubernetes{Namespace: "kv"}}, "needs both"},
		{fresh, Options{Kubernetes: Kubernetes{Namespace: "KV", Image: "a"}}, "invalid namespace"},
		{fresh, Options{Kubernetes: onKubernetes, DataDir: "/etc/cleat"}, "invalid --data-dir"},
		{fresh + "/Prod_1", Options{Kubernetes: onKubernetes}, "pods' names"},
		{onHosts, Options{Kubernetes: onKubernetes}, "another directory"},
		{existing, Options{Hosts: hosts}, "use --servers"},
		{existing, Options{Backup: "/backups"}, "use s3://"},
		{existing, Options{Kubernetes: Kubernetes{Servers: 2}}, "invalid --servers"},
		{existing, Options{Kubernetes: Kubernetes{Namespace: "other"}}, "cannot leave"},
		{existing, Options{Kubernetes: Kubernetes{Image: "a\"\nb: c"}}, "invalid --image"},
		{existing, Options{Kubernetes: Kubernetes{Image: "cleat:2"}}, "would miss the change"},
	} {
		before := files(c.dir)
		if _, err := Run(c.dir, c.o, time.Now()); err == nil || !strings.Contains(err.Error(), c.message) || !maps.Equal(files(c.dir), before) {
			t.Errorf("%+v: want %q and no change, got %v", c.o, c.message, err)
		}
	}
}

func TestImageFields(t *testing.T) {
	for image, want := range map[string]string{
		"cleat:0.7":                  `newName: "cleat", newTag: "0.7"`,
		"host:5000/cleat":            `newName: "host:5000/cleat"`,
		"host:5000/cleat:1@sha256:0": `newName: "host:5000/cleat", newTag: "1", digest: "sha256:0"`,
	} {
		if got := imageFields(image); got != want {
			t.Errorf("%s: %s", image, got)
		}
	}
}

func TestUserSecretsHaveDistinctValidNames(t *testing.T) {
	seen := map[string]bool{}
	for _, user := range []string{"a-b", "a_b", "A-b", "a-", "a_"} {
		name := Cluster{Name: "prod"}.UserSecret(user)
		if seen[name] || !dnsPattern.MatchString(name) {
			t.Errorf("%s gets %s", user, name)
		}
		seen[name] = true
	}
}
