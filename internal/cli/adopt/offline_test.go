//go:build unix

package adopt

import (
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/nats-io/nats-server/v2/conf"
)

// Another process can take a route port before the server binds it, and the server logs "ready" before it notices.
func TestOfflineRoutePortTaken(t *testing.T) {
	dir := t.TempDir()
	t.Chdir(dir)
	for _, d := range []string{"data/$SYS/_js_", "data/A/streams/S"} {
		if err := os.MkdirAll(d, 0o700); err != nil {
			t.Fatal(err)
		}
	}
	const program = `#!/bin/sh
echo start >>starts
echo "Listening for client connections on start-$(grep -c . starts)"
echo "Server is ready"
if [ "$(grep -c . starts)" = 1 ]; then
	sleep 0.1
	echo "Error listening on router port: 1 - bind: address already in use"
	exit 1
fi
echo "Listening for route connections on 127.0.0.1:2"
exec sleep 60
`
	if err := os.WriteFile("nats-server", []byte(program), 0o700); err != nil {
		t.Fatal(err)
	}
	s, err := startOffline(t.Context(), &Options{Program: filepath.Join(dir, "nats-server"), Directories: []string{"n1=data"}, Log: t.Logf})
	if err != nil {
		t.Fatal(err)
	}
	defer s.close()
	if !strings.HasSuffix(s.url, "@start-2") {
		t.Errorf("%s is not the server that got its port", s.url)
	}
}

// Directories that cannot be migrated are reported before anything is copied.
func TestOpenStores(t *testing.T) {
	for name, tt := range map[string]struct {
		files   []string
		dirs    []string // relative to the directory with the files; "" is that directory
		account string
		want    string // the account, or part of the error
	}{
		"one":           {files: []string{"jetstream/$G/streams/S/meta.inf"}, want: "$G"},
		"jetstream":     {files: []string{"$G/streams/S/meta.inf"}, want: "$G"},
		"several":       {files: []string{"jetstream/A/streams/S/meta.inf", "jetstream/B/streams/S/meta.inf"}, want: "several accounts: A, B"},
		"one of them":   {files: []string{"jetstream/A/streams/S/meta.inf", "jetstream/B/streams/S/meta.inf"}, account: "B", want: "B"},
		"none of them":  {files: []string{"jetstream/A/streams/S/meta.inf"}, account: "B", want: "no streams in account B"},
		"nothing":       {files: []string{"wal/1"}, want: "no nats-server streams"},
		"encrypted":     {files: []string{"jetstream/A/streams/S/meta.inf", "jetstream/A/streams/S/meta.key"}, want: "encrypted"},
		"of a cluster":  {files: []string{"jetstream/$SYS/_js_/_meta_/x", "jetstream/A/streams/S/meta.inf"}, want: "of a cluster"},
		"no such thing": {want: "no such file"},
		"a cluster": {files: []string{"1/jetstream/$SYS/_js_/_meta_/x", "1/jetstream/A/streams/S/meta.inf", "2/jetstream/$SYS/_js_/_meta_/x"},
			dirs: []string{"n1=/1", "n2=/2"}, want: "A"},
		"an equals sign": {files: []string{"a=b/jetstream/A/streams/S/meta.inf"}, dirs: []string{"/a=b"}, want: "A"},
		"no cluster": {files: []string{"1/jetstream/A/streams/S/meta.inf", "2/jetstream/A/streams/S/meta.inf"},
			dirs: []string{"n1=/1", "n2=/2"}, want: "belongs to a standalone server"},
	} {
		t.Run(name, func(t *testing.T) {
			dir := filepath.Join(t.TempDir(), "[data]")
			for _, f := range tt.files {
				if err := os.MkdirAll(filepath.Dir(filepath.Join(dir, f)), 0o700); err != nil {
					t.Fatal(err)
				}
				if err := os.WriteFile(filepath.Join(dir, f), nil, 0o600); err != nil {
					t.Fatal(err)
				}
			}
			args := []string{dir}
			if tt.dirs != nil {
				args = nil
			}
			for _, d := range tt.dirs {
				server, rest, _ := strings.Cut(d, "/")
				args = append(args, server+dir+"/"+rest)
			}
			_, account, err := openStores(args, tt.account)
			if err == nil && account != tt.want || err != nil && !strings.Contains(err.Error(), tt.want) {
				t.Errorf("%s %v", account, err)
			}
		})
	}
}

// The configuration defines both the migrated account and the system account, whatever their names.
func TestOfflineConfig(t *testing.T) {
	for account, system := range map[string]string{"$G": "$SYS", "$G ": "SYS", "A": "", "A ": "$SYS", "A B": "SYS"} {
		account = strings.TrimSpace(account)
		s := &offlineServers{dir: t.TempDir(), account: account, stores: []*store{{server: "n1", dir: "d", system: system}}}
		got, err := conf.Parse(s.config(0, "secret", []string{"127.0.0.1:1"}))
		if err != nil {
			t.Fatalf("%s %s: %v", account, system, err)
		}
		accounts, _ := got["accounts"].(map[string]any)
		_, listed := accounts[account]
		_, ofSystem := accounts[system]
		if listed != (account != "$G") || ofSystem != (system == "SYS") || (got["cluster"] != nil) != (system != "") {
			t.Errorf("%s %s: %v", account, system, got)
		}
	}
}
