//go:build unix

package links

import (
	"bufio"
	"encoding/json"
	"fmt"
	"io"
	"iter"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/wait"
)

var readers = map[string]func(*client){
	"nats.go watch":  (*client).watch,
	"view":           (*client).view,
	"view changes":   (*client).viewChanges,
	"idle views":     (*client).idleViews,
	"many views":     (*client).manyViews,
	"Range":          ranging(func(c *client, b *cleatkv.Bucket) entries { return b.Range(c.ctx, ">", cleatkv.RangeOptions{}) }),
	"past Range":     ranging(func(c *client, b *cleatkv.Bucket) entries { return b.Range(c.ctx, ">", pastState(c)) }),
	"Changes":        ranging(func(c *client, b *cleatkv.Bucket) entries { return b.Changes(c.ctx, ">", 0) }),
	"kv get":         (*client).get,
	"kv ls":          listing(),
	"kv ls --limit":  listing("--limit", "100000"),
	"kv log":         (*client).log,
	"kv watch":       (*client).toolWatch,
	"kv export":      (*client).export,
	"export --watch": (*client).exportWatch,
	"kv backup":      (*client).bucketBackup,
	"backup":         (*client).backup,
	"HTTP watch":     (*client).httpWatch,
	"HTTP list":      (*client).httpList,
}

// complaint also matches a move to another server, which the link does not see.
var complaint = regexp.MustCompile(`cannot|warning|reconnect`)

var lockComplaint = regexp.MustCompile(`cannot (acquire cleat-backup|use the lock).*`)

type entries = iter.Seq2[cleatkv.Entry, error]

func pastState(c *client) cleatkv.RangeOptions { return cleatkv.RangeOptions{Revision: uint64(c.keys)} }

func (c *client) watch() {
	if c.large() {
		return // nats.go restarts a watcher whose heartbeats wait behind a value.
	}
	c.sharing(func(js jetstream.JetStream) {
		kv, err := js.KeyValue(c.ctx, c.bucket)
		check(c, err)
		defer c.timing()()
		w, err := kv.WatchAll(c.ctx)
		check(c, err)
		got := map[string]string{}
		for e := <-w.Updates(); e != nil; e = <-w.Updates() {
			got[e.Key()] = string(e.Value())
		}
		c.has(got)
	})
}

func valuesOf(s cleatkv.Snapshot) map[string]string {
	values := map[string]string{}
	for e := range s.All() {
		values[e.Key] = string(e.Value)
	}
	return values
}

func (c *client) view() {
	c.sharing(func(js jetstream.JetStream) {
		b := c.open(js, c.bucket)
		defer c.timing()()
		view, err := b.View(c.ctx, ">")
		check(c, err)
		defer view.Close()
		c.has(valuesOf(view.Snapshot()))
	})
}

// viewChanges overwrites every key of a view faster than its link can follow.
func (c *client) viewChanges() {
	bucket, short := c.bucket+"-changes", map[string]string{}
	for key := range c.want {
		short[key] = "old"
	}
	c.create(c.T, bucket)
	c.fill(c.T, bucket, short)
	c.sharing(func(js jetstream.JetStream) {
		view, err := c.open(js, bucket).View(c.ctx, ">")
		check(c, err)
		defer view.Close()
		c.fill(c.T, bucket, c.want)
		for s := range view.Updates(c.ctx) {
			if s.Revision() == uint64(2*c.keys) {
				break
			}
		}
		c.has(valuesOf(view.Snapshot()))
	})
}

// idleViews shares a connection with idle views, whose heartbeats wait behind the values.
func (c *client) idleViews() {
	js := c.connect()
	b := c.open(js, c.bucket)
	var watching sync.WaitGroup
	defer watching.Wait()
	loaded := make(chan struct{})
	defer close(loaded)
	for i := range 3 {
		idle, err := b.View(c.ctx, fmt.Sprint("idle", i, ".>"))
		check(c, err)
		watching.Go(func() {
			defer idle.Close()
			for idle.Err() == nil {
				select {
				case <-loaded:
					return
				case <-time.After(10 * time.Millisecond):
				}
			}
			c.Errorf("an idle view was interrupted: %v", idle.Err())
		})
	}
	view, err := b.View(c.ctx, ">")
	check(c, err)
	defer view.Close()
	c.has(valuesOf(view.Snapshot()))
}

// manyViews loads each group of keys with a view of its own. They wait for each other's turns.
func (c *client) manyViews() {
	b, got := c.open(c.connect(), c.bucket), map[string]string{}
	filters := map[string]bool{}
	for key := range c.want {
		filters[key[:strings.IndexByte(key, '.')]+".>"] = true
	}
	var loading sync.WaitGroup
	var mu sync.Mutex
	for filter := range filters {
		loading.Go(func() {
			view, err := b.View(c.ctx, filter)
			if err != nil {
				c.Error(err)
				return
			}
			defer view.Close()
			mu.Lock()
			defer mu.Unlock()
			maps.Copy(got, valuesOf(view.Snapshot()))
		})
	}
	loading.Wait()
	c.has(got)
}

func ranging(read func(*client, *cleatkv.Bucket) entries) func(*client) {
	return func(c *client) {
		c.sharing(func(js jetstream.JetStream) {
			got := map[string]string{}
			for e, err := range read(c, c.open(js, c.bucket)) {
				check(c, err)
				got[e.Key] = string(e.Value)
			}
			c.has(got)
		})
	}
}

func (c *client) run(args ...string) string {
	c.Helper()
	out, err := process.Output(c.tool(args...))
	if err != nil {
		c.Fatal(err.Error()[max(0, len(err.Error())-1000):])
	}
	return out
}

func (c *client) get() {
	if c.run("kv", "get", c.bucket, key(0), "--raw") != c.want[key(0)] {
		c.Error("the value differs")
	}
}

// records reads the keys and values of JSON lines, until it has as many as the bucket.
func (c *client) records(r io.Reader, prefix string) map[string]string {
	got, lines := map[string]string{}, bufio.NewScanner(r)
	lines.Buffer(nil, 8<<20)
	for len(got) < c.keys && lines.Scan() {
		if line, ok := strings.CutPrefix(lines.Text(), prefix); ok {
			var record struct{ Key, Value string }
			check(c, json.Unmarshal([]byte(line), &record))
			got[record.Key] = record.Value
		}
	}
	check(c, lines.Err())
	return got
}

func listing(flags ...string) func(*client) {
	return func(c *client) {
		c.has(c.records(strings.NewReader(c.run(append([]string{"kv", "ls", c.bucket, "-v", "--display-value", "-o", "jsonl"}, flags...)...)), ""))
	}
}

func (c *client) log() {
	if out := c.run("kv", "log", c.bucket); strings.Count(out, ".key") != c.keys {
		c.Errorf("the log has %d lines", strings.Count(out, "\n"))
	}
}

func (c *client) toolWatch() {
	cmd := c.tool("kv", "watch", c.bucket, "-o", "jsonl")
	out, in, err := os.Pipe()
	check(c, err)
	defer out.Close()
	cmd.Stdout = in
	watch := process.Background(c, cmd)
	check(c, in.Close())
	c.has(c.records(out, ""))
	if log := watch.Log(); log != "" {
		c.Errorf("the command said %q", log)
	}
}

func (c *client) exported(text []byte) (values map[string]string) {
	check(c, json.Unmarshal(text, &values))
	return values
}

func (c *client) export() {
	c.has(c.exported([]byte(c.run("kv", "export", c.bucket, "--format", "json"))))
}

func (c *client) exportWatch() {
	file := filepath.Join(c.TempDir(), "values.json")
	export := process.Background(c, c.tool("kv", "export", c.bucket, "--file", file, "--watch"))
	c.await("the file", func() error { _, err := os.Stat(file); return err })
	c.has(c.exported(must(os.ReadFile(file))))
	if log := export.Log(); complaint.MatchString(log) {
		c.Errorf("the command said %q", log)
	}
}

func (c *client) await(what string, done func() error) {
	c.Helper()
	deadline, _ := c.ctx.Deadline()
	wait.Within(c, time.Until(deadline), what, done)
}

func (c *client) bucketBackup() {
	c.run("kv", "backup", c.bucket, filepath.Join(c.TempDir(), "backup"))
	c.carriedOnce()
}

// backup has half of the values in its full copy, and receives the others as increments.
func (c *client) backup() {
	target, first, later := c.TempDir(), map[string]string{}, map[string]string{}
	for key, value := range c.want {
		if len(first) < c.keys/2 {
			first[key] = value
		} else {
			later[key] = value
		}
	}
	bucket := c.bucket + "-backup"
	c.create(c.T, bucket)
	c.fill(c.T, bucket, first)
	follower := process.Background(c, c.tool("backup", "create", target, "--bucket", bucket, "--follow", "--interval", "1s"))
	saved := func(keys int) {
		for carried := int64(keys * c.valueBytes / 2); c.link.Received() < carried && c.ctx.Err() == nil && !follower.Exited(); {
			time.Sleep(100 * time.Millisecond)
		}
		c.await("the backup", func() error {
			time.Sleep(500 * time.Millisecond)
			out, err := process.Output(c.toolAt(c.server.Addr, "kv", "log", bucket, "-o", "jsonl", "--from-backup", target))
			if n := strings.Count(out, "\n"); err == nil && n < keys {
				err = fmt.Errorf("it has %d of %d keys", n, keys)
			}
			return err
		})
	}
	saved(len(first))
	c.fill(c.T, bucket, later)
	saved(c.keys)
	c.carriedOnce()
	log := follower.Log()
	if c.large() { // One value outlasts the follower's lock, without which the backup continues.
		log = lockComplaint.ReplaceAllString(log, "")
	}
	if complaint.MatchString(log) {
		c.Errorf("the command said %q", log)
	}
}

// httpClient returns a function that sends GET requests on one connection.
func (c *client) httpClient() func(query string) io.ReadCloser {
	base, transport := "http://"+must(c.link.To(c.server.API)), &http.Transport{TLSClientConfig: c.tls.Clone()}
	if c.tls != nil {
		base = "https" + strings.TrimPrefix(base, "http")
	}
	c.Cleanup(transport.CloseIdleConnections)
	return func(query string) io.ReadCloser {
		request := must(http.NewRequestWithContext(c.ctx, http.MethodGet, base+"/v1/kv/"+c.bucket+"?"+query, nil))
		request.SetBasicAuth(process.App, process.Password)
		response, err := transport.RoundTrip(request)
		check(c, err)
		if response.StatusCode != http.StatusOK {
			c.Fatalf("%s: %s", response.Status, must(io.ReadAll(response.Body)))
		}
		return response.Body
	}
}

func (c *client) httpWatch() {
	body := c.httpClient()("watch=true")
	defer body.Close()
	c.has(c.records(body, "data: "))
}

func (c *client) httpList() {
	get, got := c.httpClient(), map[string]string{}
	for after := ""; ; {
		body := get("values=true&limit=10000&after=" + after)
		text, err := io.ReadAll(body)
		check(c, err)
		check(c, body.Close())
		var page struct {
			Keys []struct {
				Key   string
				Value string
			}
			Next string
		}
		check(c, json.Unmarshal(text, &page))
		for _, k := range page.Keys {
			got[k.Key] = k.Value
		}
		after = page.Next
		if after == "" {
			c.has(got)
			return
		}
	}
}
