package httpapi_test

import (
	"bufio"
	"bytes"
	"net"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/httpapi"
)

// resumeID matches the block that follows each event.
var resumeID = regexp.MustCompile(`^id: \d+-\w+$`)

// initial returns an event stream up to the end of its initial values, and the id that an EventSource would resume with.
func (s *site) initial(headers ...string) (text, id string) {
	r := must(s.send("GET B?watch=true", headers...))
	defer r.Body.Close()
	for lines := bufio.NewScanner(r.Body); lines.Scan() && lines.Text() != ": up to date"; text += lines.Text() + "\n" {
		if last, ok := strings.CutPrefix(lines.Text(), "id: "); ok {
			id = last
		}
	}
	return text, id
}

func TestResumeOnAnotherHistory(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "PUT B/old 1")
	_, id := s.initial()
	s.want(200, "", "PUT B/later 1")
	if text, _ := s.initial("Last-Event-ID: " + id); !resumeID.MatchString("id: "+id) || strings.Contains(text, `"old"`) || !strings.Contains(text, "id: 2\ndata: ") {
		t.Errorf("resume after %s:\n%s", id, text)
	}

	js := must(jetstream.New(must(nats.Connect(s.server.URL()))))
	defer js.Conn().Close()
	check(js.DeleteKeyValue(t.Context(), "B"))
	must(js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"}))
	s.want(200, "", "PUT B/new 1")
	if text, _ := s.initial("Last-Event-ID: " + id); !strings.Contains(text, "event: reset") || !strings.Contains(text, `"new"`) {
		t.Errorf("resume on a new bucket:\n%s", text)
	}
	must(js.UpdateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", Metadata: map[string]string{"cleat.resume": "strict"}}))
	s.want(410, "recreated", "GET B?watch=true", "Last-Event-ID: "+id)
}

// beforeWatch calls a function before it passes on the request that starts a watch.
type beforeWatch struct {
	net.Conn
	call func()
}

func (c beforeWatch) Write(data []byte) (int, error) {
	if bytes.Contains(data, []byte("CONSUMER.CREATE")) {
		c.call()
	}
	return c.Conn.Write(data)
}

func TestResumeWhileTheBucketIsReplaced(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "PUT B/old 1")
	_, id := s.initial()
	replace := sync.OnceFunc(func() {
		check(s.js.DeleteKeyValue(t.Context(), "B"))
		must(must(s.js.CreateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B"})).Put(t.Context(), "new", nil))
	})
	server := httptest.NewServer(&httpapi.Handler{
		Dial: func(*http.Request) (net.Conn, error) {
			return beforeWatch{must(net.Dial("tcp", s.js.Conn().ConnectedAddr())), replace}, nil
		},
		AuthDemanded: func() bool { return false }, Timeout: time.Minute, Stopping: t.Context(),
	})
	defer server.Close()
	s.url = server.URL
	for _, want := range []string{"retry: ", "event: reset"} {
		if text, _ := s.initial("Last-Event-ID: "+id, "Accept: text/event-stream"); !strings.Contains(text, want) {
			t.Fatalf("want %q in:\n%s", want, text)
		}
	}
}

// awaitPurges reads an event stream until it has had the given number of PURGE events, and the id that follows the last.
func awaitPurges(lines *bufio.Scanner, n int) (text, id string) {
	for lines.Scan() {
		text += lines.Text() + "\n"
		if last, ok := strings.CutPrefix(lines.Text(), "id: "); ok && strings.Count(text, `"PURGE"`) == n {
			return text, last
		}
	}
	return text, ""
}

func TestWatchShowsAnExpiryOnce(t *testing.T) {
	s := newSite(t, "")
	s.want(200, "", "PUT B/deleted 1")
	s.want(200, "", "DELETE B/deleted")
	s.want(200, "", "PUT B/first 1")
	r := must(s.send("GET B?watch=true"))
	defer r.Body.Close()

	// The response ends when the bucket gets a TTL, so that the client resumes with a watch that sees expiries.
	must(s.js.UpdateKeyValue(t.Context(), jetstream.KeyValueConfig{Bucket: "B", TTL: time.Second}))
	edited := time.Now()
	awaitPurges(bufio.NewScanner(r.Body), 1)
	if time.Since(edited) > 5*time.Second {
		t.Error("the watch has ended only for lack of heartbeats")
	}
	s.want(200, "", "PUT B/deleted 2")
	s.want(200, "", "DELETE B/deleted")
	s.want(200, "", "PUT B/first 2")
	r = must(s.send("GET B?watch=true"))
	defer r.Body.Close()
	text, id := awaitPurges(bufio.NewScanner(r.Body), 1)
	if !strings.Contains(text, `{"key":"first","revision":6,"operation":"PURGE"`) {
		t.Fatalf("the watch has not shown the expiry:\n%s", text)
	}
	if text, _ := s.initial("Last-Event-ID: " + id); strings.Contains(text, "data:") {
		t.Errorf("a resume after %s repeats:\n%s", id, text)
	}

	s.want(200, "", "PUT B/second 1")
	_, id = s.initial("Last-Event-ID: " + id)
	time.Sleep(time.Second)
	s.want(404, "", "GET B/second")
	if text, _ := s.initial("Last-Event-ID: " + id); strings.Count(text, "data:") != 1 || !strings.Contains(text, `{"key":"second","revision":7,"operation":"PURGE"`) {
		t.Errorf("a resume after %s has missed an expiry:\n%s", id, text)
	}
}
