//go:build unix

package history

import (
	"bufio"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"os"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

// follower has a check that passes if it has the bucket's contents, or reports that it has not.
type follower struct {
	name  string
	check func() error
}

func (w *world) follow() []follower {
	return []follower{
		{"unmodified watcher", w.watcher()},
		{"export --watch", w.exporter()},
		{"event stream", w.eventStream()},
		{"mirror beyond the branch", w.lateMirror},
		{"mirror at the branch", w.earlyMirror},
		{"mirror in the cluster", w.nearMirror},
		{"source", w.source()},
		{"backup follower", w.backupFollower()},
		{"lock", w.lock()},
	}
}

func compare(got, want contents) error {
	if !maps.Equal(got, want) {
		return fmt.Errorf("it has %v, want %v", got, want)
	}
	return nil
}

func (w *world) blind() bool { return w.reissued && w.before != nil }

func (w *world) watcher() func() error {
	watch := must(must(must(jetstream.New(w.conn)).KeyValue(w.Context(), "b")).Watch(w.Context(), "v.>"))
	seen := contents{}
	return func() error {
		for len(watch.Updates()) > 0 {
			if e := <-watch.Updates(); e != nil {
				seen[e.Key()] = string(e.Value())
			}
		}
		if w.blind() {
			return nil
		}
		got, want := maps.Clone(seen), w.contents()
		maps.DeleteFunc(got, func(key, _ string) bool { return want[key] == "" }) // The protocol has no event for a lost key.
		if w.holes && w.before != nil && got["v.changed"] == lost {
			// A documented limit: a NATS client that resumes by itself may miss changes, and must be restarted; see
			// docs/recovery.md#finish-a-recovery. It may keep exactly the lost value, and the other keys must match.
			delete(got, "v.changed")
			want = maps.Clone(want)
			delete(want, "v.changed")
		}
		return compare(got, want)
	}
}

func (w *world) exporter() func() error {
	w.background("kv", "export", "b", "v.>", "--watch", "--file", w.path("b.json"))
	return func() error {
		var got contents
		text, err := os.ReadFile(w.path("b.json"))
		return errors.Join(err, json.Unmarshal(text, &got), compare(got, w.contents()))
	}
}

// eventStream behaves like an EventSource behind a load balancer.
func (w *world) eventStream() func() error {
	var mu sync.Mutex
	seen, id := contents{}, ""
	read := func(address string) {
		request := must(http.NewRequestWithContext(w.Context(), "GET", "http://"+address+"/v1/kv/b?watch=true", nil))
		request.Header.Set("Last-Event-ID", id)
		r, err := http.DefaultClient.Do(request)
		if err != nil {
			return
		}
		defer r.Body.Close()
		lines := bufio.NewScanner(r.Body)
		for lines.Buffer(nil, 1<<20); lines.Scan(); {
			var e struct{ Key, Value string }
			mu.Lock()
			switch field, value, _ := strings.Cut(lines.Text(), ": "); {
			case field == "id":
				id = value
			case field == "event" && value == "reset":
				clear(seen)
			case field == "data" && json.Unmarshal([]byte(value), &e) == nil && strings.HasPrefix(e.Key, "v."):
				seen[e.Key] = e.Value
			}
			mu.Unlock()
		}
	}
	go func() {
		for i := 0; w.Context().Err() == nil; i++ {
			read(w.gateways[i%len(w.gateways)])
			time.Sleep(200 * time.Millisecond)
		}
	}()
	return func() error {
		if w.blind() {
			return nil
		}
		want := w.contents()
		mu.Lock()
		defer mu.Unlock()
		return compare(seen, want)
	}
}

func (w *world) copyMatches(s *process.Server, bucket string) error {
	got, err := w.export(bucket, s.URL())
	return errors.Join(err, compare(got, w.contents()))
}

var stoppedMetric = regexp.MustCompile(`jetstream_stream_copies_stopped\{.*stream_name="KV_mirror".*\} 1\n`)

// hasStopped checks that a mirror is reported, and still has the given contents.
func (w *world) hasStopped(url, bucket string, want contents) error {
	if out, err := w.try("cluster", "check", "-s", url); err == nil || !strings.Contains(out, "cleat kv del "+bucket) {
		return fmt.Errorf("cluster check does not report it: %s", out)
	}
	got, err := w.export(bucket, url)
	return errors.Join(err, compare(got, want))
}

func (w *world) lateMirror() error {
	if w.before == nil || w.keeps {
		return w.copyMatches(w.edge, "mirror")
	}
	if metrics, err := w.edge.Get("/metrics"); !stoppedMetric.MatchString(metrics) {
		return errors.Join(err, errors.New("no metric reports it"))
	}
	return w.hasStopped(w.edge.URL(), "mirror", w.before)
}

func (w *world) earlyMirror() error {
	switch {
	case w.before == nil:
		return nil
	case w.unrelated:
		return w.hasStopped(w.early.URL(), "mirror", contents{"v.changed": "kept", "v.same": "kept"})
	}
	return w.copyMatches(w.early, "mirror")
}

// nearMirror checks a mirror that may have lost the same writes as its origin.
func (w *world) nearMirror() error {
	if !w.hasNear {
		return nil
	}
	got, err := w.export("near", w.urls)
	if w.before != nil && !w.keeps && got["v.changed"] == lost {
		return w.hasStopped(w.urls, "near", w.before)
	}
	return errors.Join(err, compare(got, w.contents()))
}

// source checks that a source gets the new writes, and copies no old value over its own.
func (w *world) source() func() error {
	wait.For(w, "source", func() error { return w.copyMatches(w.edge, "sourced") })
	w.cleat("kv", "put", "sourced", "v.same", "own", "-s", w.edge.URL())
	return func() error {
		if w.blind() {
			return nil
		}
		want := w.contents()
		maps.Copy(want, w.before)
		want["v.same"] = "own"
		got, err := w.export("sourced", w.edge.URL())
		return errors.Join(err, compare(got, want))
	}
}

func (w *world) backupFollower() func() error {
	w.background("backup", "create", w.path("target"), "b", "--follow", "--interval", "500ms")
	return func() error {
		backups, err := os.ReadDir(w.path("target"))
		switch {
		case len(backups) == 0:
			return errors.Join(err, errors.New("there is no backup"))
		case w.suffix != "": // Of a mirror, it saves only the configuration.
			return nil
		}
		_, _ = w.try("kv", "del", "drill", "--force", "-s", w.edge.URL())
		_, err = w.try("backup", "restore", w.path("target"), "--backup", backups[len(backups)-1].Name(),
			"--bucket", "b", "--as", "drill", "--replicas", "1", "--no-placement", "-s", w.edge.URL())
		if err != nil {
			return err
		}
		if list := w.cleat("backup", "list", w.path("target")); strings.Contains(list, "earlier history") != (w.before != nil && !w.keeps) {
			return fmt.Errorf("wrong earlier histories:\n%s", list)
		}
		return w.copyMatches(w.edge, "drill")
	}
}

// lock checks that a holder whose key is lost stops its command, and that the next token is higher.
func (w *world) lock() func() error {
	exited, stop := w.background("lock", "locks"+w.suffix, "job", "--ttl", "6s", "--",
		"sh", "-c", `echo $CLEAT_FENCING_TOKEN >"$0"; exec sleep 600`, w.path("token"))
	token := func(text string) (uint64, error) { return strconv.ParseUint(strings.TrimSpace(text), 10, 64) }
	return func() error {
		text, _ := os.ReadFile(w.path("token"))
		held, err := token(string(text))
		if err != nil || w.before == nil {
			return err
		}
		select {
		case <-exited:
		default:
			if _, err := w.try("kv", "get", "locks", "job"); err != nil {
				return fmt.Errorf("the command runs without the lock: %w", err)
			}
			stop()
		}
		out, err := w.try("lock", "locks", "job", "--ttl", "2s", "--wait", "40s", "--", "sh", "-c", "echo $CLEAT_FENCING_TOKEN")
		if next, _ := token(out); err == nil && w.jumps && next <= held {
			w.Fatalf("token %d follows token %d", next, held)
		}
		return err
	}
}
