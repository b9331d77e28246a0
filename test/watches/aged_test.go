package watches

import (
	"bufio"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"regexp"
	"slices"
	"strings"
	"syscall"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// user works on one aged bucket.
type user struct {
	*testing.T
	a *process.Aged
	*process.AgedBucket
}

// run runs a command line in which BUCKET is a placeholder, and checks what it prints.
func (u user) run(line, pattern string) {
	u.Helper()
	out, err := u.a.Shell(strings.ReplaceAll(line, "BUCKET", u.AgedBucket.Name)).CombinedOutput()
	if err != nil || !regexp.MustCompile(pattern).Match(out) {
		u.Fatalf("%s: %v; want %s in:\n%s", line, err, pattern, out)
	}
}

// events is what an HTTP watch has sent up to the end of its initial values.
type events struct {
	status int
	reset  bool
	values map[string]string
	ids    []string // as an EventSource would remember them
}

func (e events) lastID() string { return e.ids[len(e.ids)-1] }

func (u user) httpWatch(filter, lastID string) events {
	ctx, cancel := context.WithTimeout(u.Context(), wait.Timeout)
	defer cancel()
	scheme := "http"
	if u.a.TLS != nil {
		scheme = "https"
	}
	url := fmt.Sprintf("%s://%s/v1/kv/%s?watch=true&filter=%s", scheme, u.a.Servers[0].API, u.AgedBucket.Name, filter)
	request := must(http.NewRequestWithContext(ctx, http.MethodGet, url, nil))
	request.Header.Set("Last-Event-ID", lastID)
	if u.a.TLS != nil {
		request.SetBasicAuth(process.App, process.Password)
	}
	response := must((&http.Client{Transport: &http.Transport{TLSClientConfig: u.a.TLS, DisableKeepAlives: true}}).Do(request))
	defer response.Body.Close()
	e := events{status: response.StatusCode, values: map[string]string{}}
	for lines := bufio.NewScanner(response.Body); lines.Scan() && lines.Text() != ": up to date"; {
		var data struct{ Key, Operation, Value string }
		switch field, text, _ := strings.Cut(lines.Text(), ": "); {
		case field == "event":
			e.reset = text == "reset"
		case field == "id" && strings.Contains(text, "-"):
			e.ids = append(e.ids, text)
		case field == "data" && json.Unmarshal([]byte(text), &data) == nil && data.Operation == "PUT":
			e.values[data.Key] = data.Value
		}
	}
	return e
}

// absentee is a set of readers that were away while their bucket aged.
type absentee struct {
	all, once events // HTTP watches of all keys, and of some of which none is deleted later
	revision  uint64 // the bucket's, when they left
	tool      *process.Program
}

// leave starts the readers. "gone.a" is deleted before that, and "gone.later" afterwards.
func (u user) leave() absentee {
	u.Put(u.T, "gone.later", "1")
	away := absentee{all: u.httpWatch(">", ""), once: u.httpWatch("once.>", ""), revision: u.Put(u.T, "mark", "left")}
	away.tool = process.Background(u.T, u.a.Cleat(process.App, "kv", "watch", u.AgedBucket.Name))
	away.tool.AwaitLog(u.T, ": left")
	check(away.tool.Signal(syscall.SIGSTOP))
	return away
}

// The tasks of docs/keys.md and docs/watches.md, on buckets that are older than their retention window.
func TestAgedBuckets(t *testing.T) {
	t.Parallel()
	options := process.AgedOptions{Replicated: !testing.Short()}
	if testing.Short() {
		options.RetainDays = 3
	}
	a, away := process.StartAged(t, options), map[string]absentee{}
	for _, traffic := range process.Traffics {
		b := a.Add(t, string(traffic), traffic)
		away[b.Name] = user{t, a, b}.leave()
	}
	strict := a.Add(t, "strict", process.Quiet, "--metadata", "cleat.resume=strict")
	away[strict.Name] = user{t, a, strict}.leave()
	a.Restart(t) // Otherwise the deletes would wait in the sockets of the stopped tools.
	for _, b := range a.Buckets {
		b.Delete(t, "gone.later")
	}
	a.Age(t)
	a.Pass(t, 0.25) // A slow restart empties the window of the busy bucket.
	for _, b := range a.Buckets {
		if w := b.Window(t); (w.Bytes == 0) != (b.Traffic == process.Quiet) || w.OldestRevision <= away[b.Name].revision {
			t.Errorf("the window of %s is %+v", b.Name, w)
		}
		b.Hold(t)
	}
	t.Run("strict", func(t *testing.T) { user{t, a, strict}.returnToStrict(away[strict.Name]) })
	for _, b := range a.Buckets[:len(process.Traffics)] {
		t.Run(b.Name+"/return", func(t *testing.T) { user{t, a, b}.comeBack(away[b.Name]) })
		t.Run(b.Name+"/watches", func(t *testing.T) { user{t, a, b}.watches() })
		t.Run(b.Name+"/keys", func(t *testing.T) { user{t, a, b}.keys() })
	}
}

func (u user) comeBack(away absentee) {
	if e := u.httpWatch(">", away.all.lastID()); !e.reset || !maps.Equal(e.values, u.Values()) {
		u.Errorf("an HTTP watch that has missed a delete gets %d of %d keys; reset: %t", len(e.values), len(u.Values()), e.reset)
	}
	if e := u.httpWatch("once.>", away.once.lastID()); e.reset || e.status != http.StatusOK || len(e.values) > 0 {
		u.Errorf("an HTTP watch whose keys have not changed gets %+v", e)
	}
	check(away.tool.Signal(syscall.SIGCONT))
	away.tool.AwaitLog(u.T, "PURGE")
	u.Put(u.T, "mark", "back")
	away.tool.AwaitLog(u.T, ": back")
	away.tool.Kill()
}

func (u user) returnToStrict(away absentee) {
	if e := u.httpWatch(">", away.all.lastID()); e.status != http.StatusGone {
		u.Errorf("an HTTP watch that has missed a delete gets %+v", e)
	}
	check(away.tool.Signal(syscall.SIGCONT))
	away.tool.AwaitLog(u.T, "cannot resume")
	if e := u.httpWatch(">", u.httpWatch(">", "").lastID()); e.status != http.StatusOK || e.reset {
		u.Errorf("an HTTP watch that began after the deletes gets %+v", e)
	}
}

func (u user) watches() {
	ctx := u.Context()
	// The last initial value of these readers is older than deletes that no window has any more.
	first := u.httpWatch("*.a", "")
	for _, id := range first.ids {
		if e := u.httpWatch("*.a", id); e.reset || e.status != http.StatusOK || id == first.ids[0] && e.values["over.a"] != "3" {
			u.Errorf("a resume at %s gets %+v", id, e)
		}
	}
	tool := process.Background(u.T, u.a.Cleat(process.App, "kv", "watch", u.AgedBucket.Name, "*.a"))
	tool.AwaitLog(u.T, "over.a")
	view := must(must(cleatkv.Open(ctx, u.a.JS, u.AgedBucket.Name)).View(ctx, ">"))
	defer view.Close()
	got, w := map[string]string{}, must(u.KV.WatchAll(ctx, jetstream.IgnoreDeletes()))
	for e := <-w.Updates(); e != nil; e = <-w.Updates() {
		got[e.Key()] = string(e.Value())
	}
	check(w.Stop())
	if !maps.Equal(got, u.Values()) {
		u.Errorf("a watch starts with the keys %v", slices.Sorted(maps.Keys(got)))
	}

	u.a.Restart(u.T)
	saved := u.Changes[len(u.Changes)-1].Revision
	want := []uint64{u.Put(u.T, "once.a", "2"), u.Put(u.T, "once.a", "3"), u.Delete(u.T, "once.b"), u.Put(u.T, "new.a", "end")}
	tool.AwaitLog(u.T, ": end")
	if strings.Contains(tool.Log(), "may have missed deletes") || strings.Count(tool.Log(), "once.a") != 3 {
		u.Errorf("kv watch has printed:\n%s", tool.Log())
	}
	w = must(u.KV.WatchAll(ctx, jetstream.ResumeFromRevision(saved+1)))
	var resumed []uint64
	for e := <-w.Updates(); e != nil; e = <-w.Updates() {
		resumed = append(resumed, e.Revision())
	}
	check(w.Stop())
	if !slices.Equal(resumed, want) {
		u.Errorf("a resumed watch receives %v, want %v", resumed, want)
	}
	wait.True(u.T, "the view", func() bool {
		clear(got)
		for e := range view.Snapshot().All() {
			got[e.Key] = string(e.Value)
		}
		return maps.Equal(got, u.Values())
	})
}

func (u user) keys() {
	u.run("cleat kv ls BUCKET --limit 100", "^"+regexp.QuoteMeta(strings.Join(slices.Sorted(maps.Keys(u.Values())), "\n"))+"\n$")
	u.run("cleat kv ls BUCKET --after new.a --limit 2", "^once.a\nover.a\n$")
	// "over.a" has revision 6, and the marker of "gone.a" is compacted.
	u.run(`cleat kv update BUCKET over.a 4 4 || echo "exit code $?"`, "(?s)wrong last sequence.*exit code 4")
	u.run(`cleat kv create BUCKET over.a 4 || echo "exit code $?"`, "exit code 4")
	u.run(`printf 'check gone.a absent\ncheck gone.later 0\nupdate over.a 6 4\ncreate gone.a 2\n' | cleat kv txn BUCKET
		cleat kv create BUCKET gone.later 2; cleat kv get BUCKET over.a --raw`, `4\s*$`)
	u.run("cleat kv del BUCKET 'gone.>' --force", "Deleted 2 keys")
	u.run(`cleat kv edit BUCKET --marker-ttl 1s --keep-ttl; cleat kv create BUCKET w1 idle --ttl 1h; cleat kv touch BUCKET w1
		cleat kv put BUCKET w1 busy --ttl 1s`, "")
	wait.True(u.T, "the key to expire", func() bool {
		_, err := u.KV.Get(u.Context(), "w1")
		return errors.Is(err, jetstream.ErrKeyNotFound)
	})
	u.run(`cleat kv edit BUCKET --max-bucket-size 1KB >/dev/null; head -c 2000 /dev/zero | cleat kv put BUCKET large || :`, "maximum bytes exceeded")
	u.run("cleat kv edit BUCKET --max-bucket-size 1MB; cleat kv purge BUCKET once.a --force", "")
	check(must(cleatkv.Open(u.Context(), u.a.JS, u.AgedBucket.Name)).Update(u.Context(), func(tx *cleatkv.Tx) error {
		_, err := tx.Add("over.a", 1)
		return err
	}))
	u.run("cleat kv get BUCKET over.a --raw", `^5\s*$`)
}
