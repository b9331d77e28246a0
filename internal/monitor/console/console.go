// Package console is the web console: a page that works with buckets, and shows streams and the cluster.
//
// It owns the files of the page and how they are served. The page is a client like any other: it speaks to the store by
// WebSocket, with the rights of the user who signs in. Where it does so, and who may, the server decides.
//
// The source is in web, README.md says how it is built. What came of it is in dist and part of the binary.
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

// Prefix is where the pages are, below the base path of monitoring.
const Prefix = "/console/"

// policy lets the page load and reach nothing but its own server, and nobody show it in a frame. A text that somebody
// stored could not run as a script even if the page took it for one.
const policy = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self'; connect-src 'self'; " +
	"base-uri 'none'; form-action 'none'; frame-ancestors 'none'; require-trusted-types-for 'script'"

// file is one file of the page, ready to be sent.
type file struct {
	kind   string // of its content
	tag    string // changes with it
	plain  []byte
	packed func() []byte // by gzip
}

// Pages serves the page below Prefix. Each file is packed when somebody asks for it: a server that starts has better things to do, and who
// waits for the first view does not wait for the editor.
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
	z, _ := gzip.NewWriterLevel(&packed, gzip.BestCompression) // The level is a valid one.
	_, _ = z.Write(data)                                       // A buffer takes everything.
	_ = z.Close()
	return packed.Bytes()
}

// kindOf does not ask the machine, which may know other types.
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
	h.Set("Cache-Control", "no-cache") // Ask each time: a new server may have a new page.
	h.Set("Vary", "Accept-Encoding")
	data, tag := f.plain, f.tag
	if strings.Contains(r.Header.Get("Accept-Encoding"), "gzip") {
		h.Set("Content-Encoding", "gzip")
		data, tag = f.packed(), strings.TrimSuffix(f.tag, `"`)+`-gzip"`
	}
	h.Set("ETag", tag)
	http.ServeContent(w, r, "", time.Time{}, bytes.NewReader(data))
}
