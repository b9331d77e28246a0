package preflight

import (
	"maps"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/cli/setup"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/config"
)

func TestEnvironmentFile(t *testing.T) {
	text, err := os.ReadFile("testdata/environment")
	want := map[string]string{
		"PLAIN": "a b", "HASH": "$2a$10$x # kept", "SINGLE": `a\"$b`, "DOUBLE": `a"$b\n`, "JOINED": `abc"d"`, "EMPTY": "",
		"LINES": "a\nINNER=b", "CONTINUED": "ab c", "TWICE": "second",
	}
	if got := parseEnvironment(string(text)); err != nil || !maps.Equal(got, want) {
		t.Errorf("%q, %v", got, err)
	}
}

func TestEnvironmentAsSystemctlShowsIt(t *testing.T) {
	got := parseAssignments(`A=b=c "B=b \$c D=\"e\"\n" E=` + "\n" + `F=$'it\'s so'`)
	if want := map[string]string{"A": "b=c", "B": "b $c D=\"e\"\n", "E": "", "F": "it's so"}; !maps.Equal(got, want) {
		t.Errorf("%q", got)
	}
}

func TestOnlyTargetAndCredentialsMakeABackupNew(t *testing.T) {
	const before = "CLEAT_BACKUP_TARGET=s3://b/p\nAWS_ACCESS_KEY_ID='a'\nCLEAT_BACKUP_OPTIONS='--keep 30d'\n"
	for change, isNew := range map[string]bool{
		"NATS_PASSWORD=x": false, "NATS_URL=x": false, "CLEAT_BACKUP_OPTIONS='--keep 7d'": false, "AWS_ACCESS_KEY_ID=a": false,
		"AWS_ACCESS_KEY_ID=b": true, "CLEAT_BACKUP_TARGET=/b": true, "CLEAT_BACKUP_OPTIONS='--endpoint http://x'": true,
	} {
		if got := BackupAccess(before) != BackupAccess(before+change); got != isNew {
			t.Errorf("%s: %v", change, got)
		}
	}
}

func TestDataThatMayJoin(t *testing.T) {
	states := []cluster.DirState{cluster.DirEmpty, cluster.DirUnused, cluster.DirStandalone, cluster.DirMember}
	for _, c := range []struct {
		Check
		admits string // one letter for each state
	}{
		{Check{}, "yyyy"},
		{Check{Cluster: "same"}, "yyyy"},
		{Check{Cluster: UnknownCluster}, "yyny"},
		{Check{Cluster: "other", Overwrite: true}, "yynn"},
		{Check{NewCluster: true}, "yynn"},
	} {
		for i, state := range states {
			if err := c.admitData("data", state, "same"); (err == nil) != (c.admits[i] == 'y') {
				t.Errorf("%+v, state %d: %v", c.Check, state, err)
			}
		}
	}
}

func TestHostCheck(t *testing.T) {
	dir, data := t.TempDir(), filepath.Join(t.TempDir(), "data")
	generate := func(now time.Time) string {
		if _, err := setup.Run(dir, setup.Options{Hosts: []string{"a", "b", "c"}, DataDir: data}, now); err != nil {
			t.Fatal(err)
		}
		files := t.TempDir()
		os.CopyFS(files, os.DirFS(dir+"/a"))
		return files
	}
	check := func(etc, staged, want string) {
		t.Helper()
		c := Check{Etc: etc, Staged: staged, Warn: func(text string) { t.Error(text) }}
		if _, err := c.Run(t.Context()); (err == nil) != (want == "") || err != nil && !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
	past := time.Now().AddDate(-3, 0, 0)
	expired, stillExpired, valid, empty := generate(past), generate(past), generate(time.Now()), t.TempDir()
	check(empty, valid, "")
	check(expired, valid, "")
	check(expired, stillExpired, "")
	check(valid, expired, valid+"/server.pem: it is valid only")
	check(empty, expired, "it is valid only")
	check(valid, valid, "")
	if _, err := os.Stat(data); err == nil {
		t.Error("the check created the data directory")
	}
	os.WriteFile(data, nil, 0o600)
	check(empty, valid, "data directory is unusable")
	os.Remove(valid + "/server-key.pem")
	check(empty, valid, "server-key.pem")
}

func TestServiceMustReadItsTLSFiles(t *testing.T) {
	c := Check{Etc: "/etc/cleat", Staged: "/staged"}
	next := &config.Config{TLS: &config.TLS{CertFile: "/etc/cleat/web.pem", KeyFile: "/private/web.key"}}
	next.Cluster.TLS = &config.TLS{Certs: []config.CertPair{{CertFile: "/staged/server.pem", KeyFile: "/routes/key"}}}
	for unreadable, refused := range map[string]bool{"/private": true, "/routes": true, "/etc/cleat": false, "/staged": false} {
		err := c.tlsFiles(next, func(file string) bool { return !strings.HasPrefix(file, unreadable) })
		if (err != nil) != refused {
			t.Errorf("%s is unreadable: %v", unreadable, err)
		}
	}
}
