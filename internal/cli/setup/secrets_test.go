package setup

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"testing"
	"time"
)

// split returns the names of the files that git would commit, and of those that it ignores.
func (f fixture) split() (committed, ignored []string) {
	repository := f.TempDir()
	git := func(args ...string) []string {
		out, err := exec.Command("git", append([]string{"-C", f.dir, "--git-dir", repository, "--work-tree", f.dir}, args...)...).Output()
		if err != nil {
			f.Fatal(args, err)
		}
		return strings.Fields(string(out))
	}
	git("init")
	return git("ls-files", "-o", "--exclude-per-directory=.gitignore"), git("ls-files", "-oi", "--exclude-per-directory=.gitignore")
}

func (f fixture) fetch(from fixture, names []string) {
	for _, name := range names {
		os.MkdirAll(filepath.Dir(filepath.Join(f.dir, name)), 0o755)
		f.write(name, from.read(name))
	}
}

func (f fixture) remove(names ...string) {
	f.Helper()
	for _, name := range names {
		if err := os.Remove(filepath.Join(f.dir, name)); err != nil {
			f.Fatal(err)
		}
	}
}

func TestGitGetsNoSecret(t *testing.T) {
	f := newFixture(t)
	previous := f.login("admin")
	f.edit(backupFile, "30d", "7d")
	f.init(Options{Rotate: []string{"admin"}, BackupEnv: map[string]string{"AWS_SECRET_ACCESS_KEY": "s3-secret"}})
	secrets := []string{"PRIVATE KEY", "$2a$", "s3-secret", previous, f.login("admin"), f.login("app"), f.login("backup")}
	committed, _ := f.split()
	for _, name := range committed {
		for _, secret := range secrets {
			if strings.Contains(f.read(name), secret) {
				t.Errorf("%s contains %s", name, secret)
			}
		}
	}
}

func TestDirectoryWithoutIgnoreFile(t *testing.T) {
	repository := t.TempDir()
	f := fixture{t, filepath.Join(repository, "clusters", "prod")}
	f.init(Options{Hosts: hosts, Backup: "s3://b/p"})
	generated := f.read(ignoreFile)
	_, secrets := f.split()
	git := func(args ...string) {
		t.Helper()
		if out, err := exec.Command("git", append([]string{"-C", f.dir}, args...)...).CombinedOutput(); err != nil {
			t.Fatalf("%s: %v\n%s", args, err, out)
		}
	}
	expect := func(ignore, warning string) {
		t.Helper()
		if got := f.init(Options{}); f.read(ignoreFile) != ignore || !strings.Contains(got, warning) || warning == "" && got != "[]" {
			t.Fatalf("want the warning %q, got %s and:\n%s", warning, got, f.read(ignoreFile))
		}
	}
	f.remove(ignoreFile)
	expect(generated, "")

	git("init", repository)
	git("add", ".")
	f.remove(ignoreFile)
	expect(generated, "")

	// A team may commit its secrets encrypted.
	f.remove(ignoreFile)
	git("add", ".")
	expect("", fmt.Sprintf("git tracks %d secret files, such as %s/ca-key.pem, so no .gitignore", len(secrets), f.dir))
	git("rm", "-rf", "--cached", ".")
	expect(generated, "")
	git("add", "--force", "passwords/app")
	expect(generated, "git tracks 1 secret file, such as "+f.dir+"/passwords/app.")
}

func TestCheckoutNeedsCurrentSecrets(t *testing.T) {
	f, colleague := newFixture(t), fixture{t, t.TempDir()}
	committed, ignored := f.split()
	colleague.fetch(f, committed)
	colleague.refuses(Options{Hosts: hosts}, ".cleat-init is missing")
	colleague.fetch(f, ignored)
	if err := Check(colleague.dir, time.Now()); err != nil {
		t.Fatal(err)
	}

	f.init(Options{Rotate: []string{"app"}})
	colleague.fetch(f, committed)
	colleague.refuses(addShop, "different runs")
	colleague.fetch(f, ignored)
	colleague.init(addShop)
	if colleague.login("app") != f.login("app") {
		t.Error("the colleague's run changed a password")
	}
}

func TestRevokedPasswordDoesNotReturn(t *testing.T) {
	f, colleague, user := newFixture(t), fixture{t, t.TempDir()}, addShop.AddUser
	for _, o := range []Options{addShop, {RemoveUsers: []string{user}}} {
		f.init(o)
		committed, ignored := f.split()
		colleague.fetch(f, append(committed, ignored...))
	}
	revoked := colleague.read("passwords/" + user)
	colleague.init(addShop)
	if login := colleague.login(user); login == strings.TrimSpace(revoked) || login != strings.TrimSpace(colleague.read("passwords/"+user)) {
		t.Errorf("the user logs in with %q; the revoked password is %q", login, revoked)
	}
	f.write("passwords/"+user, "chosen")
	f.init(addShop)
	if login := f.login(user); login != "chosen" {
		t.Errorf("a chosen password became %q", login)
	}
}

func TestMissingSecretFailsOnlyTheRunsThatNeedIt(t *testing.T) {
	f, key := newFixture(t), hosts[0]+"/"+keyFile
	f.remove(key)
	f.refuses(Options{}, key+" is missing")
	f.refuses(Options{Names: []string{"lb"}}, key+" is missing")

	f.remove("passwords/backup")
	f.refuses(Options{Hosts: []string{"n4"}, Backup: "s3://b/other"}, "passwords/backup is missing")
	f.refuses(Options{Hosts: []string{"n4"}, BackupEnv: map[string]string{"AWS_SECRET_ACCESS_KEY": "y"}}, "passwords/backup is missing")
	f.init(Options{Hosts: []string{"n4"}, Backup: "s3://b/p"})
	f.remove(backupFile)
	f.refuses(Options{Hosts: []string{"n5"}}, "passwords/backup is missing")

	f.remove(authorityKeyFile, "passwords/app")
	for _, o := range []Options{addShop, {RemoveUsers: []string{addShop.AddUser}}, {Remove: []string{"n4"}}, {}} {
		f.init(o)
	}
	for _, name := range []string{key, authorityKeyFile, "passwords/app", "passwords/backup"} {
		if f.read(name) != "" {
			t.Errorf("%s was regenerated", name)
		}
	}
}
