package node

import (
	"log/slog"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/config"
)

func touch(t *testing.T, path, text string) {
	t.Helper()
	if err := os.MkdirAll(filepath.Dir(path), 0o700); err != nil {
		t.Fatal(err)
	}
	if err := os.WriteFile(path, []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func chooseDefaults(t *testing.T, args string) (*config.Flags, *config.Config, error) {
	t.Helper()
	f, err := config.ParseFlags("cleat", strings.Fields(args))
	if err != nil {
		t.Fatal(err)
	}
	c, err := config.Load(f)
	if err != nil {
		t.Fatal(err)
	}
	c, err = ChooseDefaults(f, c)
	return f, c, err
}

func TestImageDefaults(t *testing.T) {
	const all, local, nested, login = "0.0.0.0", "127.0.0.1", "cleat-data", "--user a --pass b"
	for name, tt := range map[string]struct {
		old       string // the directories in the volume that have data of version 0.7
		empty     string // a directory in the volume that exists
		workdir   string
		args      string
		file      string
		dir, host string // dir is relative to the volume
		warned    bool
	}{
		"new":                      {host: all},
		"new, -js":                 {args: "-DV -js -m 8222", host: all},
		"new, login":               {args: login, host: all},
		"new, -sd":                 {args: "-js -sd x", dir: "x", host: all},
		"new, -sd cleat-data":      {args: "-js -sd cleat-data", dir: nested, host: all},
		"new, -a":                  {args: "-a 127.0.0.1", host: local},
		"new, file":                {file: "jetstream {}", host: all},
		"new, file with both":      {file: "host: 127.0.0.1, jetstream { store_dir: x }", dir: "x", host: local},
		"new, other workdir":       {workdir: "app", args: "-js", host: all},
		"new, nested mount":        {empty: nested, args: "-js", dir: nested, host: all},
		"volume":                   {old: ".", host: all},
		"volume, -js":              {old: ".", args: "-js", host: all},
		"volume, login":            {old: ".", args: login, host: all},
		"volume, empty nested":     {old: ".", empty: nested, args: "-js", host: all},
		"volume, -sd":              {old: ".", args: "-js -sd .", host: local},
		"nested":                   {old: nested, dir: nested, host: local},
		"nested, -js":              {old: nested, args: "-js", dir: nested, host: local},
		"nested, -sd":              {old: nested, args: "-sd cleat-data", dir: nested, host: local},
		"nested, -sd beside":       {old: ". cleat-data", args: "-sd ./cleat-data", dir: nested, host: local},
		"nested, -a":               {old: nested, args: "-a 0.0.0.0", dir: nested, host: all},
		"nested, login":            {old: nested, args: login, dir: nested, host: all},
		"nested, file":             {old: nested, file: "jetstream {}", dir: nested, host: all},
		"nested, in other workdir": {old: "app/cleat-data", workdir: "app", args: "-js", dir: "app/cleat-data", host: local},
		"both":                     {old: ". cleat-data", host: all, warned: true},
		"both, -js":                {old: ". cleat-data", args: "-js", dir: nested, host: local, warned: true},
		"both, login":              {old: ". cleat-data", args: login, dir: nested, host: all, warned: true},
		"elsewhere":                {old: "x", args: "-js -sd x", dir: "x", host: local},
	} {
		t.Run(name, func(t *testing.T) {
			volume := t.TempDir()
			t.Setenv("CLEAT_IMAGE_VOLUME", volume)
			for _, dir := range strings.Fields(tt.old) {
				touch(t, filepath.Join(volume, dir, "server.id"), "")
			}
			touch(t, filepath.Join(volume, tt.empty, "lost+found"), "")
			touch(t, filepath.Join(volume, tt.workdir, "a.conf"), tt.file)
			t.Chdir(filepath.Join(volume, tt.workdir))
			if tt.file != "" {
				tt.args += " -c a.conf"
			}
			for _, start := range []string{"first", "second"} {
				f, c, err := chooseDefaults(t, tt.args)
				if err != nil {
					t.Fatal(err)
				}
				d, err := openDataDir(c, nil, f, slog.New(slog.DiscardHandler))
				if err != nil {
					t.Fatal(err)
				}
				if d.path != filepath.Join(volume, tt.dir) || c.Host != tt.host || (len(c.Warnings) > 0) != tt.warned {
					t.Fatalf("%s start: stores in %s, listens on %s, warns %q", start, d.path, c.Host, c.Warnings)
				}
				touch(t, filepath.Join(d.path, "server.id"), "")
				reloaded, err := config.Load(f)
				if err == nil {
					err = CheckReload(c, reloaded)
				}
				if err != nil {
					t.Errorf("reload: %v", err)
				}
			}
		})
	}
}

func TestDefaultsOutsideImage(t *testing.T) {
	t.Chdir(t.TempDir())
	if _, c, err := chooseDefaults(t, "-js"); err != nil || c.Host != "127.0.0.1" || c.JetStream.StoreDir != "cleat-data" {
		t.Fatalf("got %+v, %v", c, err)
	}
	touch(t, "server.id", "")
	if _, _, err := chooseDefaults(t, "-js"); err == nil || !strings.Contains(err.Error(), "--store_dir .") {
		t.Errorf("an empty store inside a data directory: %v", err)
	}
	if _, _, err := chooseDefaults(t, "-sd ."); err != nil {
		t.Error(err)
	}
	touch(t, "cleat-data/server.id", "")
	if _, _, err := chooseDefaults(t, "-js"); err != nil {
		t.Errorf("an existing store inside a data directory: %v", err)
	}
}

func TestExposedListeners(t *testing.T) {
	t.Chdir(t.TempDir())
	for file, want := range map[string]string{
		"":                             "0.0.0.0:4222",
		`listen: "[::]:1"`:             "[::]:1",
		"host: localhost":              "",
		`listen: "[::1]:1"`:            "",
		"authorization { token: abc }": "",
		"accounts { S { users: [{user: a, password: b}] } }, system_account: S":                "0.0.0.0:4222",
		"host: 127.0.0.1, websocket { port: 80, no_tls: true }":                                "0.0.0.0:80",
		"host: 127.0.0.1, websocket { port: 80, no_tls: true, authorization { token: abc } }":  "",
		`host: 127.0.0.1, jetstream {}, leafnodes { port: 7422 }, kv { http: "0.0.0.0:8223" }`: "0.0.0.0:8223 0.0.0.0:7422",
	} {
		touch(t, "a.conf", file+"\n")
		c, err := config.Load(&config.Flags{ConfigFile: "a.conf"})
		if err != nil {
			t.Fatalf("%s: %v", file, err)
		}
		if got := strings.Join(exposedListeners(c), " "); got != want {
			t.Errorf("%s: got %q, want %q", file, got, want)
		}
	}
}
