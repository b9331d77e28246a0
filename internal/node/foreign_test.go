package node

import (
	"log/slog"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"
)

// A server starts on an empty directory and on its own data. With nats-server's data, it starts only if it also has its
// own or is told to ignore it.
func TestForeignData(t *testing.T) {
	const streams = "/data/jetstream/$G/streams/"
	for name, tt := range map[string]struct {
		files   []string
		ignore  bool
		refused string // "" if it starts
		warned  bool
	}{
		"new":                  {},
		"own":                  {files: []string{"/data/wal/1", "/data/streams/1/meta.inf"}},
		"nothing stored":       {files: []string{"/data/jetstream/$SYS/_js_/_meta_/tav.idx", "/data/jetstream/file", "/data/lost+found/x"}},
		"nats-server":          {files: []string{streams + "KV_a/meta.inf", streams + "KV_b/meta.inf", "/data/jetstream/APP/streams/c/meta.inf"}, refused: "/data has 3 streams of nats-server (accounts $G, APP)"},
		"jetstream as the dir": {files: []string{"/data/$G/streams/KV_a/meta.inf"}, refused: "/data has 1 stream of nats-server (account $G)"},
		"both":                 {files: []string{streams + "KV_a/meta.inf", "/data/wal/1"}, warned: true},
		"ignored":              {files: []string{streams + "KV_a/meta.inf"}, ignore: true, warned: true},
		"an earlier refusal":   {files: []string{streams + "KV_a/meta.inf", "/data/lock"}, refused: "cleat adopt switch --from-dir /data\""},
	} {
		t.Run(name, func(t *testing.T) {
			fs := vfs.NewMem()
			for _, f := range tt.files {
				if err := fs.MkdirAll(fs.PathDir(f), 0o700); err != nil {
					t.Fatal(err)
				}
				file, err := fs.Create(f, vfs.WriteCategoryUnspecified)
				if err != nil {
					t.Fatal(err)
				}
				if err := file.Close(); err != nil {
					t.Fatal(err)
				}
			}
			var log strings.Builder
			err := checkForeign(fs, "/data", tt.ignore, slog.New(slog.NewTextHandler(&log, nil)))
			if (err != nil) != (tt.refused != "") || err != nil && !strings.Contains(err.Error(), tt.refused) {
				t.Errorf("error %v, want %q", err, tt.refused)
			}
			if warned := log.Len() > 0; warned != tt.warned {
				t.Errorf("log: %q", log.String())
			}
		})
	}
}
