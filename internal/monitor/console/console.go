// Package console serves the web console, which manages buckets and shows streams and the cluster.
//
// The package only serves the page's files. The page is an ordinary WebSocket client with the permissions of the user
// who signs in. Package node decides where that WebSocket is and who may open it.
//
// The source is in web, and README.md explains how to build it. The build output in dist is embedded in the binary.
package console

import (
	"bytes"
	"compress/gzip"
	"crypto/sha256"
	"embed"
	"encoding/hex"
	"io/fs"
	"mime"
	"net/http"
	"path"
	"strings"
	"sync"
	"time"
)

//go:embed dist/*.html dist/*.js dist/*.css dist/*.svg
var built embed.FS

// Prefix is the path of the console, relative to the monitoring base path.
const Prefix = "/console/"

// policy is the Content-Security-Policy. It restricts the page to its own server and forbids framing it. A stored value
// cannot run as a script, even if the page inserts it as markup by mistake.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// file is one file of the page, ready to be sent.
type file struct {
	kind   string // of its content
	tag    string // changes with it
	plain  []byte
	packed func() []byte // by gzip
}

// Pages serves the console below Prefix. Each file is compressed on its first request, so that neither the server's
// start nor the first view waits for files that it does not need.
func Pages() http.Handler {
	files := sync.OnceValue(readFiles)
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		name := strings.TrimPrefix(r.URL.Path, Prefix)
		if name == "" {
			name = "index.html"
		}
		f := files()[name]
		if f == nil {
			http.NotFound(w, r)
			return
		}
		f.serve(w, r)
	})
}

// readFiles returns the files of the page by name.
func readFiles() map[string]*file {
	files := make(map[string]*file)
	err := fs.WalkDir(built, "dist", func(name string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() {
			return err
		}
		data, err := built.ReadFile(name)
		if err == nil {
			files[strings.TrimPrefix(name, "dist/")] = newFile(name, data)
		}
		return err
	})
	if err != nil {
		panic(err) // They are in the binary.
	}
	return files
}

func newFile(name string, data []byte) *file {
	sum := sha256.Sum256(data)
	return &file{
		kind:   kindOf(name),
		tag:    `"` + hex.EncodeToString(sum[:12]) + `"`,
		plain:  data,
		packed: sync.OnceValue(func() []byte { return pack(data) }),
	}
}

func pack(data []byte) []byte {
	var packed bytes.Buffer
	z, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // The level is valid.
	_, _ = z.Write(data)                                       // Writing to a buffer cannot fail.
	_ = z.Close()
	return packed.Bytes()
}

// kindOf returns a file's content type. It ignores the host's MIME table, which varies between systems.
func kindOf(name string) string {
	switch path.Ext(name) {
	case ".html":
		return "text/html; charset=utf-8"
	case ".js":
		return "text/javascript; charset=utf-8"
	case ".css":
		return "text/css; charset=utf-8"
	case ".svg":
		return "image/svg+xml"
	}
	return mime.TypeByExtension(path.Ext(name))
}

func (f *file) serve(w http.ResponseWriter, r *http.Request) {
	h := w.Header()
	h.Set("Content-Security-Policy", policy)
	h.Set("X-Content-Type-Options", "nosniff")
	h.Set("X-Frame-Options", "DENY")
	h.Set("Referrer-Policy", "no-referrer")
	h.Set("Cross-Origin-Opener-Policy", "same-origin")
	h.Set("Content-Type", f.kind)
	h.Set("Cache-Control", "no-cache") // Revalidate each time, because an upgrade may change the page.
	h.Set("Vary", "Accept-Encoding")
	data, tag := f.plain, f.tag
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		data, tag = f.packed(), strings.TrimSuffix(f.tag, `"`)+`-gzip"`
	}
	h.Set("ETag", tag)
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
}
