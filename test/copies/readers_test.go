package copies

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/cleatkv"
)

// readers follow one bucket through edits, restarts and restores.
type readers struct {
	bucket
	view          *cleatkv.View
	command, http watch
	stop          func()
}

// watch is the state of a program that keeps the values of a watch.
type watch struct {
	sync.Mutex
	values  map[string]watchedValue
	notices int    // warnings and resets
	last    uint64 // revision
	err     error
}

type watchedValue struct {
	value   string
	doubted bool // a warning has followed it
}

func (o *origin) startReaders(b bucket) error {
	o.logf("read %s", b.name)
	ctx, cancel := context.WithCancel(b.account.t.Context())
	var running sync.WaitGroup
	r := &readers{bucket: b, stop: func() {
		cancel()
		running.Wait()
	}}
	r.command.values, r.http.values = make(map[string]watchedValue), make(map[string]watchedValue)
	o.readers = r
	b.account.t.Cleanup(r.stop)

	output, input := io.Pipe()
	cmd := b.account.command(ctx, "kv", "watch", b.name, "-o", "json")
	cmd.Stdout, cmd.Stderr = input, input
	running.Go(func() { input.CloseWithError(cmd.Run()) })
	running.Go(func() { r.command.read(output) })
	running.Go(func() { r.followHTTP(ctx) })

	js, err := jetstream.New(b.account.conn, jetstream.WithDefaultTimeout(30*time.Second))
	if err != nil {
		return err
	}
	opened, err := cleatkv.Open(ctx, js, b.name)
	if err != nil {
		return err
	}
	r.view, err = opened.View(ctx, ">")
	if err == nil {
		context.AfterFunc(ctx, r.view.Close)
	}
	return err
}

func (o *origin) stopReaders() error {
	o.readers.stop()
	return nil
}

// followHTTP reconnects as an EventSource does.
func (r *readers) followHTTP(ctx context.Context) {
	for id := ""; ctx.Err() == nil; time.Sleep(500 * time.Millisecond) {
		request, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+r.account.http+"/v1/kv/"+r.name+"?watch=true", nil)
		if err != nil {
			r.account.t.Error(err)
			return
		}
		request.SetBasicAuth(userPrefix+r.account.name, r.account.name)
		request.Header.Set("Last-Event-ID", id)
		response, err := http.DefaultClient.Do(request)
		if err != nil {
			continue
		}
		if response.StatusCode == http.StatusOK {
			id = r.http.readEvents(response.Body, id)
		}
		_ = response.Body.Close() // It was only read.
	}
}

// eachLine omits an incomplete last line.
func eachLine(from io.Reader, fn func(string)) {
	for lines := bufio.NewReader(from); ; {
		line, err := lines.ReadString('\n')
		if err != nil {
			return
		}
		fn(strings.TrimSuffix(line, "\n"))
	}
}

// readEvents applies server-sent events, and returns the last id.
func (w *watch) readEvents(from io.Reader, id string) string {
	fields := map[string]string{"id": id}
	eachLine(from, func(line string) {
		if line != "" {
			name, value, _ := strings.Cut(line, ": ")
			fields[name] = value
			return
		}
		if fields["event"] == "reset" {
			w.reset()
		} else if fields["data"] != "" {
			w.apply(fields["data"])
		}
		id, fields["event"], fields["data"] = fields["id"], "", ""
	})
	return id
}

// read applies the output of "kv watch".
func (w *watch) read(from io.Reader) {
	eachLine(from, func(line string) {
		switch {
		case strings.HasPrefix(line, "{"):
			w.apply(line)
		case strings.Contains(line, "starts over"):
			w.reset()
		case strings.Contains(line, "may have missed deletes"):
			w.doubt()
		}
	})
}

func (w *watch) apply(event string) {
	w.Lock()
	defer w.Unlock()
	var e struct {
		Key, Operation, Value string
		Revision              uint64
	}
	if err := json.Unmarshal([]byte(event), &e); err != nil {
		w.err = err
	} else if e.Revision < w.last || (e.Revision == w.last && e.Operation != "PURGE") { // An expiry has no revision of its own.
		w.err = fmt.Errorf("revision %d follows %d without a reset", e.Revision, w.last)
	}
	w.last, w.values[e.Key] = e.Revision, watchedValue{value: e.Value}
	if e.Operation != "PUT" {
		delete(w.values, e.Key)
	}
}

func (w *watch) reset() {
	w.Lock()
	defer w.Unlock()
	clear(w.values)
	w.notices, w.last = w.notices+1, 0
}

func (w *watch) doubt() {
	w.Lock()
	defer w.Unlock()
	w.notices++
	for name, v := range w.values {
		w.values[name] = watchedValue{v.value, true}
	}
}

func (w *watch) noticeCount() int {
	w.Lock()
	defer w.Unlock()
	return w.notices
}

func (w *watch) difference(want *oracle) error {
	w.Lock()
	defer w.Unlock()
	got := &reading{keys: make(map[string]key)}
	for name := range w.values {
		got.keys[name] = key{}
	}
	for _, name := range want.names(got) {
		if err := want.watched(name, want.keys[name], w.values[name]); err != nil {
			return fmt.Errorf("%s: %w\n\tbucket: %s\n\twatch: %.8q at revision %d", name, err, want.keys[name], w.values[name].value, w.last)
		}
	}
	return w.err
}

func (r *readers) viewDifference(want *oracle) error {
	got := &reading{keys: make(map[string]key)}
	for e := range r.view.Snapshot().All() {
		got.keys[e.Key] = key{value: string(e.Value)}
	}
	for _, name := range want.names(got) {
		if err := sameValue(want.keys[name], got.keys[name]); err != nil {
			return fmt.Errorf("%s: %w\n\tbucket: %s\n\tview: %s", name, err, want.keys[name], got.keys[name])
		}
	}
	return r.view.Err()
}

// compareReaders fails the test unless the readers settle in the origin's state.
func (o *origin) compareReaders(want *oracle) {
	r := o.readers
	if r == nil || r.bucket == o.remote.bucket && o.remote.ended {
		return
	}
	for kind, difference := range map[string]func(*oracle) error{
		"view": r.viewDifference, "kv watch": r.command.difference, "HTTP watch": r.http.difference,
	} {
		tally.note("readers compared: " + kind)
		if err := eventually(func() error { return difference(want) }); err != nil {
			o.fail(kind+" of "+r.name, err)
		}
	}
}
