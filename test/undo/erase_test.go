package undo

import (
	"bytes"
	"crypto/rand"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

const erasureUsers = `accounts {
	APP { jetstream: enabled, users: [{user: app, password: pw}] }
	SYS { users: [{user: admin, password: pw}] }
}
system_account: SYS
no_auth_user: app`

// documented returns the n commands in a section of the page.
func documented(t *testing.T, heading string, n int) (commands []string) {
	page := string(must(os.ReadFile(filepath.Join(must(process.Root()), "docs", "undo.md"))))
	_, section, _ := strings.Cut(page, "### "+heading+"\n")
	section, _, _ = strings.Cut(section, "\n#")
	for _, m := range regexp.MustCompile(`(?m)^ +(cleat .*)$`).FindAllStringSubmatch(section, -1) {
		commands = append(commands, m[1])
	}
	if len(commands) != n {
		t.Fatalf("%q has the commands %q", heading, commands)
	}
	return commands
}

// erasure is a cluster in whose buckets a secret was stored and purged.
type erasure struct {
	operator
	secret  string            // random, so that compression leaves it as it is
	buckets map[string]string // the export of each
}

// eventually repeats a command until it succeeds.
func (o operator) eventually(line string) (out string) {
	o.Helper()
	wait.For(o.T, line, func() (err error) {
		out, err = o.try(line)
		return err
	})
	return out
}

func newErasure(t *testing.T, servers int) *erasure {
	t.Parallel()
	c := process.Start(t, process.Options{Servers: servers, Profile: process.Bare, Extra: erasureUsers})
	e := &erasure{operator{t, c, ""}, rand.Text(), map[string]string{}}
	settings := map[string]string{
		"file": fmt.Sprint("--storage file --retain 1h --replicas ", servers), "file-one": "--storage file --history 5 --replicas 1",
		"lsm": fmt.Sprint("--storage rocksdb --retain 1h --replicas ", servers), "lsm-one": "--storage rocksdb --history 5 --replicas 1",
		"deleted": "--storage rocksdb",
	}
	for bucket, flags := range settings {
		e.eventually("cleat kv add " + bucket + " " + flags)
		e.run("cleat kv put " + bucket + " other value-of-" + bucket)
		e.run("cleat kv put " + bucket + " password " + e.secret)
	}
	e.run("cleat kv add copy --mirror file --replicas 1")
	e.eventually("cleat kv get copy password")
	for _, s := range c.Servers { // The engines write their files.
		check(s.Stop())
	}
	for _, s := range c.Servers {
		check(s.Launch())
	}
	e.eventually("cleat kv del deleted --force")
	delete(settings, "deleted")
	for bucket := range settings {
		e.eventually("cleat kv purge " + bucket + " password --force")
		e.run("cleat kv put " + bucket + " later " + bucket)
		e.buckets[bucket] = e.run("cleat kv export " + bucket + " -o json")
	}
	e.buckets["copy"] = e.buckets["file"]
	e.awaitData()
	for _, s := range c.Servers {
		if len(e.holders(s)) == 0 {
			t.Fatalf("the search does not find the purged secret in %s", s.Data())
		}
	}
	return e
}

func (e *erasure) awaitData() {
	for bucket, want := range e.buckets {
		wait.For(e.T, "the keys of "+bucket, func() error {
			got, err := e.try("cleat kv export " + bucket + " -o json")
			if err == nil && got != want {
				err = fmt.Errorf("got %s, want %s", got, want)
			}
			return err
		})
	}
}

// holders returns the files of a server that contain the secret.
func (e *erasure) holders(s *process.Server) (paths []string) {
	_ = filepath.WalkDir(s.Data(), func(path string, _ fs.DirEntry, _ error) error { // Files come and go while the server runs.
		if data, _ := os.ReadFile(path); bytes.Contains(data, []byte(e.secret)) {
			paths = append(paths, path)
		}
		return nil
	})
	return paths
}

func (e *erasure) empty(s *process.Server) {
	check(s.Stop())
	check(os.RemoveAll(s.Data()))
	check(s.Start())
}

func (e *erasure) verify() {
	e.awaitData()
	for _, s := range e.cluster.Servers {
		check(s.Stop())
		if paths := e.holders(s); len(paths) > 0 {
			e.Errorf("the secret is still in %q", paths)
		}
	}
}

func TestEraseSecretFromCluster(t *testing.T) {
	const admin = " --user admin --password pw"
	commands := documented(t, "Rebuild a cluster", 3)
	replicate, healthy, okToStop := commands[0], commands[1]+admin, commands[2]+admin
	e := newErasure(t, 3)
	for e.bucket = range e.buckets {
		e.eventually(replicate)
	}
	for i, s := range e.cluster.Servers {
		e.eventually(healthy)
		e.eventually(strings.Replace(okToStop, "SERVER", fmt.Sprint("n", i), 1))
		e.empty(s)
	}
	e.eventually(healthy)
	e.verify()
}

func TestEraseSecretFromSingleServer(t *testing.T) {
	commands := documented(t, "Rebuild a single server", 3)
	e := newErasure(t, 1)
	e.run(commands[0])
	e.run(commands[1])
	e.empty(e.cluster.Servers[0])
	e.eventually(commands[2])
	e.verify()
}

func TestLogNamesWhoCreatesBucket(t *testing.T) {
	t.Parallel()
	o := operator{t, process.Start(t, process.Options{Servers: 1, Profile: process.Bare, Extra: erasureUsers}), "shop"}
	for _, line := range []string{"kv add BUCKET", "kv add BUCKET", "backup create TARGET", "backup restore TARGET --bucket BUCKET --as old"} {
		o.run("cleat " + line)
	}
	log := o.cluster.Servers[0].LogTail(100)
	for _, stream := range []string{"KV_shop", "KV_old"} {
		if n := strings.Count(log, "Created a bucket account=APP stream="+stream+" user=app"); n != 1 {
			t.Errorf("the creation of %s is logged %d times:\n%s", stream, n, log)
		}
	}
}
