package undo

import (
	"crypto/rand"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/test/effort"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/purges"
	"github.com/cleatkv/cleat/test/wait"
)

const erasureUsers = `accounts {
	APP { jetstream: enabled, users: [{user: app, password: pw}] }
	SYS { users: [{user: admin, password: pw}] }
}
system_account: SYS
no_auth_user: app`

// erasure is a cluster in whose buckets a secret was stored and purged.
type erasure struct {
	operator
	secret  string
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
		if purges.Swept(e.secret, s) == nil {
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

// The servers are killed before their sweep, and must finish it after their start.
func TestEraseSecret(t *testing.T) {
	t.Parallel()
	for _, servers := range effort.Pick([]int{3}, []int{1, 3}) {
		t.Run(fmt.Sprint(servers), func(t *testing.T) {
			e := newErasure(t, servers)
			for _, s := range e.cluster.Servers {
				s.Kill()
				check(s.Launch())
			}
			wait.Within(t, 3*time.Minute, "the sweeps", func() error {
				time.Sleep(2 * time.Second) // A search reads all files.
				return purges.Swept(e.secret, e.cluster.Servers...)
			})
			e.awaitData()
		})
	}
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
