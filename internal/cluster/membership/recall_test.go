package membership

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// kept is one of the files that say who a server is, with what it says.
type kept struct {
	name  string
	right string
	load  func(fsys vfs.FS, warn func(string)) (string, error)
}

var testIdentity = host.Identity{Server: 0xfeed, Cluster: 0xbeef, Member: 2, Founder: true}

func keptFiles(t *testing.T, fsys vfs.FS) []kept {
	t.Helper()
	if err := fsys.MkdirAll("data", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := testIdentity.Save(fsys, "data"); err != nil {
		t.Fatal(err)
	}
	g := &genesis{Cluster: 0xbeef, Servers: []meta.Server{{ID: 0xfade, Member: 1}, {ID: 0xfeed, Member: 2}}}
	if err := testJoiner(fsys, nil).accept(g); err != nil {
		t.Fatal(err)
	}
	return []kept{
		{host.IdentityFile, fmt.Sprint(testIdentity), func(fsys vfs.FS, warn func(string)) (string, error) {
			id, err := host.LoadIdentity(fsys, "data", slog.New(warner(warn)))
			return fmt.Sprint(id), err
		}},
		{host.GenesisFile, asJSON(t, g), func(fsys vfs.FS, warn func(string)) (string, error) {
			g, err := testJoiner(fsys, slog.New(warner(warn))).loadGenesis()
			if g == nil {
				return "", err
			}
			return asJSON(t, g), err
		}},
	}
}

// warner hands on what is logged.
type warner func(string)

func (w warner) Enabled(context.Context, slog.Level) bool { return true }

func (w warner) Handle(_ context.Context, r slog.Record) error {
	line := r.Message
	r.Attrs(func(a slog.Attr) bool {
		line += " " + a.String()
		return true
	})
	w(line)
	return nil
}

func (w warner) WithAttrs([]slog.Attr) slog.Handler { return w }

func (w warner) WithGroup(string) slog.Handler { return w }

func asJSON(t *testing.T, v any) string {
	t.Helper()
	b, err := json.Marshal(v)
	if err != nil {
		t.Fatal(err)
	}
	return string(b)
}

// spoilings calls fn with a file spoiled in every way that one damage can: each bit flipped, each length cut to, the file
// lost, and a sector that cannot be read.
func spoilings(t *testing.T, disk *simfs.FS, paths []string, fn func(what string, disk *simfs.FS)) {
	t.Helper()
	spoiled := func(what string, spoil func(d *simfs.FS, path string) error) {
		d := disk.CrashClone(simfs.Everything, 1)
		for _, path := range paths {
			if err := spoil(d, path); err != nil {
				t.Fatalf("%s: %s: %v", path, what, err)
			}
		}
		fn(what, d)
	}
	good, err := host.ReadFile(disk, paths[0])
	if err != nil {
		t.Fatal(err)
	}
	for at := range good {
		spoiled(fmt.Sprintf("cut to %d bytes", at), func(d *simfs.FS, path string) error { return d.TruncateFile(path, int64(at)) })
		for bit := range uint(8) {
			spoiled(fmt.Sprintf("bit %d of byte %d flipped", bit, at), func(d *simfs.FS, path string) error { return d.FlipBit(path, int64(at), bit) })
		}
	}
	spoiled("lost", (*simfs.FS).LoseFile)
	spoiled("unreadable", func(d *simfs.FS, path string) error { return d.BreakSector(path, 0) })
}

// A server that took a flipped bit in its identity for the truth would speak for another member. Whatever becomes of one of
// the two copies is found, the other one is what counts, and both are whole afterwards.
func TestIdentityOutlivesDamageOfEachCopy(t *testing.T) {
	disk := simfs.New(1, simfs.Journal)
	for _, k := range keptFiles(t, disk) {
		for _, path := range []string{filepath.Join("data", k.name), filepath.Join("data", host.CopiesDir, k.name)} {
			n := 0
			spoilings(t, disk, []string{path}, func(what string, d *simfs.FS) {
				n++
				var said []string
				got, err := k.load(d, func(text string) { said = append(said, text) })
				if err != nil || got != k.right {
					t.Fatalf("%s %s: %q, %v", path, what, got, err)
				}
				if len(said) != 1 || !strings.Contains(said[0], path) || !strings.Contains(said[0], "Restored file from its copy") {
					t.Fatalf("%s %s: the log says %q", path, what, said)
				}
				both, err := (host.Doubled{FS: d, Dir: "data", Name: k.name}).Read()
				if err != nil || both[0].Err != nil || both[1].Err != nil || string(both[0].Text) != string(both[1].Text) {
					t.Fatalf("%s %s: not repaired: %v %v %v", path, what, both[0].Err, both[1].Err, err)
				}
			})
			t.Logf("%s: %d damages", path, n)
		}
	}
}

// Of both copies nothing is taken for the truth either.
func TestIdentityDamagedInBothCopies(t *testing.T) {
	disk := simfs.New(1, simfs.Journal)
	for _, k := range keptFiles(t, disk) {
		paths := []string{filepath.Join("data", k.name), filepath.Join("data", host.CopiesDir, k.name)}
		spoilings(t, disk, paths, func(what string, d *simfs.FS) {
			got, err := k.load(d, func(string) {})
			switch {
			case k.name == host.GenesisFile && got == "" && err == nil:
			case k.name == host.IdentityFile && errors.Is(err, host.ErrIdentityLost):
			default:
				t.Fatalf("both %s %s: %q, %v", k.name, what, got, err)
			}
		})
	}
}

// A directory of before there were copies gets them, and there is nothing to warn of.
func TestDirectoryWithoutCopiesGetsThem(t *testing.T) {
	fsys := vfs.NewMem()
	files := keptFiles(t, fsys)
	if err := fsys.RemoveAll("data/" + host.CopiesDir); err != nil {
		t.Fatal(err)
	}
	var said []string
	for _, k := range files {
		if got, err := k.load(fsys, func(text string) { said = append(said, text) }); err != nil || got != k.right {
			t.Fatalf("%s: %q %v", k.name, got, err)
		}
	}
	for _, k := range files {
		if _, err := fsys.Stat("data/" + host.CopiesDir + "/" + k.name); err != nil {
			t.Error(err)
		}
	}
	if len(said) > 1 { // The second file finds the directory, and not its copy in it.
		t.Errorf("the log says %q", said)
	}
}

// An answer to an earlier process may name a member id that the server has used since, and must not reuse.
func TestJoinAnswerToEarlierProcessIsIgnored(t *testing.T) {
	f := testJoiner(nil, nil)
	if err := f.ReceiveJoin(1, []byte(`{"run": 1, "answer": {"cluster": 1, "member": 5}}`)); err != nil || f.joined != nil {
		t.Errorf("joined as %+v, %v", f.joined, err)
	}
}

// testJoiner returns a Joiner that can only read and write the files of testIdentity.
func testJoiner(fsys vfs.FS, log *slog.Logger) *Joiner {
	h := host.New(host.Options{FS: fsys, Dir: "data", Logger: log})
	h.SetIdentity(testIdentity)
	return NewJoiner(h, nil, nil, nil, nil)
}
