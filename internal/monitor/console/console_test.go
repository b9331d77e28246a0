package console

import (
	"compress/gzip"
	"io"
	"net/http"
	"net/http/httptest"
	"regexp"
	"strings"
	"testing"
)

func get(t *testing.T, path string, header ...string) *http.Response {
	t.Helper()
	r := httptest.NewRequest(http.MethodGet, path, nil)
	for i := 0; i < len(header); i += 2 {
		r.Header.Set(header[i], header[i+1])
	}
	w := httptest.NewRecorder()
	Pages().ServeHTTP(w, r)
	return w.Result()
}

// first is what a browser loads before it shows anything.
var first = []string{"", "index.js", "index.css", "icon.svg"}

func TestPages(t *testing.T) {
	for _, name := range first {
		r := get(t, Prefix+name)
		if r.StatusCode != http.StatusOK {
			t.Fatalf("%q: %s", name, r.Status)
		}
		policy := r.Header.Get("Content-Security-Policy")
		if !strings.Contains(policy, "default-src 'none'") || !strings.Contains(policy, "frame-ancestors 'none'") || strings.Contains(policy, "unsafe") {
			t.Errorf("%q has the policy %q", name, policy)
		}
		if r.Header.Get("X-Content-Type-Options") != "nosniff" || r.Header.Get("Content-Type") == "" {
			t.Errorf("%q: %v", name, r.Header)
		}
		again := get(t, Prefix+name, "If-None-Match", r.Header.Get("ETag"))
		if again.StatusCode != http.StatusNotModified {
			t.Errorf("%q was sent twice: %s", name, again.Status)
		}
	}
	for _, name := range []string{"nothing", "../console.go", "index.js/"} {
		if r := get(t, Prefix+name); r.StatusCode != http.StatusNotFound {
			t.Errorf("%q: %s", name, r.Status)
		}
	}
}

// The first page must be small enough to load quickly on a slow connection.
func TestFirstViewIsSmall(t *testing.T) {
	const limit = 300 << 10
	size := 0
	for _, name := range first {
		r := get(t, Prefix+name, "Accept-Encoding", "gzip")
		packed, err := io.ReadAll(r.Body)
		if err != nil || r.Header.Get("Content-Encoding") != "gzip" {
			t.Fatalf("%q: %v, %v", name, err, r.Header)
		}
		size += len(packed)
		plain, err := gzip.NewReader(strings.NewReader(string(packed)))
		if err != nil {
			t.Fatal(err)
		}
		if _, err := io.Copy(io.Discard, plain); err != nil {
			t.Fatalf("%q: %v", name, err)
		}
	}
	t.Logf("%d bytes", size)
	if size > limit {
		t.Errorf("the first view takes %d bytes, of %d", size, limit)
	}
}

// The Content-Security-Policy forbids inline scripts and styles, so the page must have none.
func TestNoInlineScript(t *testing.T) {
	b, err := io.ReadAll(get(t, Prefix).Body)
	if err != nil {
		t.Fatal(err)
	}
	if m := regexp.MustCompile(`(?i)<script(?:[^>]*)>[^<]|<style|\son\w+=|https?://`).Find(b); m != nil {
		t.Errorf("the page has %q in it", m)
	}
}
