// Package undo makes the mistakes of docs/undo.md on a cluster from "cleat init", and undoes them as that page says.
package undo

import (
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

func must[T any](v T, err error) T {
	check(err)
	return v
}

func check(err error) {
	if err != nil {
		panic(err)
	}
}

// operator works on one bucket.
type operator struct {
	*testing.T
	cluster *process.Cluster
	bucket  string
}

// try runs a cleat or nats command line without quoted spaces, in which BUCKET and TARGET are placeholders.
func (o operator) try(line string) (string, error) {
	words := strings.Fields(strings.NewReplacer("BUCKET", o.bucket, "TARGET", "backups", "'", "").Replace(line))
	cmd := o.cluster.Cleat(process.App, words[1:]...)
	if words[0] == "nats" {
		cmd = exec.Command(must(process.Tool()), words[1:]...)
		cmd.Env = o.cluster.Env(process.App)
	}
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", line, err, out)
	}
	return string(out), err
}

func (o operator) run(line string) string {
	o.Helper()
	out, err := o.try(line)
	if err != nil {
		o.Fatal(err)
	}
	return out
}

func (o operator) find(pattern, text string) string {
	o.Helper()
	m := regexp.MustCompile(pattern).FindStringSubmatch(text)
	if m == nil {
		o.Fatalf("no %s in:\n%s", pattern, text)
	}
	return m[1]
}

// lastGood returns the revision of the last original write, according to the log.
func (o operator) lastGood() string {
	return o.find(`,name,(\d+),PUT`, o.run("cleat kv log BUCKET -o csv"))
}

// suggested returns the rollback that the log suggests for an event.
func (o operator) suggested(event string) string {
	return o.find(`(?s)`+event+` [^\n]*app@APP.*(cleat kv rollback [^\n]*)`, o.run("cleat kv log BUCKET")) + " --force"
}

func rollBack(o operator) { o.run("cleat kv rollback BUCKET --force --to " + o.lastGood()) }

var mistakes = []struct {
	bucket, command string
	undo            func(operator)
}{
	{"put", "nats kv put BUCKET db.host wrong", rollBack},
	{"import", "cleat kv import BUCKET wrong.json --prune > --force", rollBack},
	{"filter", "cleat kv del BUCKET db.> --force", rollBack},
	{"ttl", "nats kv edit BUCKET --ttl 1s", func(o operator) {
		rollback := o.suggested("EDIT")
		refusal, _ := o.try(rollback)
		o.run(o.find(`first: (cleat kv edit .*)`, refusal))
		o.run(rollback)
	}},
	{"keypurge", "nats kv purge BUCKET db.host --force", func(o operator) {
		o.run("cleat kv rollback BUCKET db.host --force --from-backup TARGET --to " + o.lastGood())
	}},
	// This is the request of "nats stream purge", which needs a terminal for a bucket.
	{"streampurge", "nats request $JS.API.STREAM.PURGE.KV_BUCKET {}", func(o operator) { o.run(o.suggested("STREAM PURGE")) }},
	{"deletion", "nats kv del BUCKET --force", func(o operator) { o.run("cleat backup restore TARGET --bucket BUCKET") }},
}

func TestUndo(t *testing.T) {
	must(process.Tool())
	c := process.Start(t, process.Options{Edit: func(_ *process.Server, text string) string {
		return strings.Replace(text, "{ user: app,", `{ user: team, password: secret, kv: [{bucket: "*", keys: "team.>", allow: [read, write]}] }
			{ user: app,`, 1)
	}})
	connect := func(user string) jetstream.JetStream {
		return must(jetstream.New(c.Servers[0].Connect(t, nats.UserInfo(user, process.Password), nats.MaxReconnects(-1)), jetstream.WithDefaultTimeout(wait.Timeout)))
	}
	js, team := connect(process.App), connect("team")
	t.Run("mistakes", func(t *testing.T) { testMistakes(t, c, js) })
	t.Run("events", func(t *testing.T) { testEvents(t, js, team) })
	t.Run("defaults", func(t *testing.T) { testDefaults(t, js, team) })
}

func testMistakes(t *testing.T, c *process.Cluster, js jetstream.JetStream) {
	ctx, original := t.Context(), map[string]string{"db.host": "db1", "db.port": "5432", "name": "shop"}
	check(os.WriteFile(filepath.Join(c.Dir, "wrong.json"), []byte(`{"name": "other", "stray": "1"}`), 0o600))
	for _, m := range mistakes {
		kv := must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: m.bucket}))
		for _, key := range slices.Sorted(maps.Keys(original)) {
			must(kv.PutString(ctx, key, original[key]))
		}
	}
	process.Background(t, c.Cleat(process.Backup, "backup", "create", "backups", "--follow", "--interval", "1s"))
	wait.True(t, "a complete backup", func() bool {
		out, _ := process.Output(c.Cleat("", "backup", "list", "backups", "-o", "jsonl")) // The directory may not exist yet.
		return strings.Contains(out, `"status":"complete"`)
	})
	for _, m := range mistakes {
		t.Run(m.bucket, func(t *testing.T) {
			o := operator{t, c, m.bucket}
			view := must(must(cleatkv.Open(ctx, js, m.bucket)).View(ctx, ">"))
			defer view.Close()
			want := o.run("cleat kv export BUCKET")
			o.run(m.command)
			wait.True(t, "the mistake to take effect", func() bool {
				got, _ := o.try("cleat kv export BUCKET") // The bucket may be gone.
				return got != want
			})
			m.undo(o)
			if got := o.run("cleat kv export BUCKET"); got != want {
				t.Fatalf("got\n%swant\n%s", got, want)
			}
			must(js.Publish(ctx, "$KV."+m.bucket+".end", nil)) // A view that has this key has seen the mistake and the undo.
			wait.For(t, "the view", func() error {
				got := map[string]string{}
				for e := range view.Snapshot().All() {
					got[e.Key] = string(e.Value)
				}
				_, current := got["end"]
				delete(got, "end")
				if !current || !maps.Equal(got, original) {
					return fmt.Errorf("it has %v; current: %t, error: %v", got, current, view.Err())
				}
				return nil
			})
		})
	}
	logs := c.Servers[0].Log() + c.Servers[1].Log() + c.Servers[2].Log()
	for _, action := range []string{"Deleted", "Purged", "Reconfigured"} {
		operator{T: t}.find(`(`+action+` a bucket).*user=app`, logs)
	}
}

func testEvents(t *testing.T, js, team jetstream.JetStream) {
	ctx := t.Context()
	kv := must(js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "events"}))
	s := must(js.Stream(ctx, "KV_events"))
	purge := func(keys string) { check(s.Purge(ctx, jetstream.WithPurgeSubject("$KV.events."+keys))) }
	listed := func(js jetstream.JetStream) (all []string) {
		for _, e := range must(must(natskv.Open(ctx, js, "events")).Events(ctx, ">")) {
			all = append(all, e.Operation+" "+e.Keys())
		}
		return all
	}
	must(js.UpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: "events", History: 2}))
	check(kv.Delete(ctx, "team.compacted"))
	purge("team.compacted")
	purge("secret.>")
	purge("team.*")
	if got := listed(team); !slices.Equal(got, []string{"EDIT >", "STREAM PURGE team.*"}) {
		t.Errorf("a user with grants sees %q", got)
	}
	for i := range 51 {
		purge(fmt.Sprint(i, ".>"))
	}
	if got := listed(js); len(got) != 51 || got[0] != "EDIT >" || got[1] != "STREAM PURGE 1.>" {
		t.Errorf("after many purges: %q", got)
	}
	if revision := must(kv.PutString(ctx, "k", "v")); revision != 2 {
		t.Errorf("the second write has revision %d", revision)
	}
}

func testDefaults(t *testing.T, js, team jetstream.JetStream) {
	ctx := t.Context()
	cache := jetstream.KeyValueConfig{Bucket: "cache", Storage: jetstream.MemoryStorage, MaxBytes: 1 << 20}
	kv := must(js.CreateKeyValue(ctx, cache))
	if got := must(kv.Status(ctx)).Metadata()[api.MetadataRetainBytes]; got != "4194304" {
		t.Errorf("the window of a memory bucket is limited to %q", got)
	}
	count := func(bucket string) error {
		return must(cleatkv.Open(ctx, team, bucket)).Update(ctx, func(tx *cleatkv.Tx) error {
			_, err := tx.Add("team.count", 1, cleatkv.TTL(time.Second))
			return err
		})
	}
	check(count("cache"))
	wait.True(t, "the counter to expire", func() bool {
		_, err := kv.Get(ctx, "team.count")
		return natskv.Classify(err) == natskv.ClassNotFound
	})
	must(js.CreateKeyValue(ctx, cache)) // Programs can still declare the bucket.

	aging := jetstream.KeyValueConfig{Bucket: "aging", TTL: time.Hour}
	must(js.CreateKeyValue(ctx, aging))
	aging.LimitMarkerTTL = time.Second
	if _, err := team.UpdateKeyValue(ctx, aging); !natskv.Denied(err) {
		t.Errorf("a writer enables TTLs that can override the bucket's: %v", err)
	}
	if err := count("aging"); !strings.Contains(fmt.Sprint(err), "--marker-ttl") {
		t.Errorf("got %v, want the command that enables TTLs", err)
	}
}
