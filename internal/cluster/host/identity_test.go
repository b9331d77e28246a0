package host

import (
	"errors"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

var errDiskFailed = errors.New("the disk is gone")

// Of two copies that are whole the later one counts, wherever it is, and that is never guessed.
func TestLaterIdentityCounts(t *testing.T) {
	blank := Identity{Server: 7}
	first := Identity{Server: 7, Cluster: 9, Member: 2, Founder: true}
	seated := Identity{Server: 7, Cluster: 9, Member: 107}
	recovered := Identity{Server: 7, Cluster: 10, Member: 107}
	stranger := Identity{Server: 8, Cluster: 9, Member: 3}
	for _, c := range []struct {
		a, b  Identity
		log   Identity // whose the log is, if there is one
		right Identity // zero if nobody knows
	}{
		{blank, first, Identity{}, first},
		{blank, seated, Identity{}, seated},
		{first, seated, Identity{}, seated},
		{seated, recovered, recovered, recovered},
		{seated, recovered, seated, seated},
		{seated, recovered, Identity{}, Identity{}},
		{seated, stranger, stranger, stranger},
		{seated, stranger, blank, Identity{}},
	} {
		for _, swapped := range []bool{false, true} {
			fsys := vfs.NewMem()
			ids := []Identity{c.a, c.b}
			if swapped {
				slices.Reverse(ids)
			}
			for i, dir := range identityIn(fsys, "data").places() {
				if err := identityIn(fsys, "data").Put(dir, ids[i].text()); err != nil {
					t.Fatal(err)
				}
			}
			if c.log.Server != 0 {
				l, err := wal.Open(wal.Options{FS: fsys, Dir: "data/wal", ServerID: c.log.Server, ClusterID: c.log.Cluster, Stepped: true})
				if err != nil {
					t.Fatal(err)
				}
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
			}
			for range 2 { // The second time both are the same.
				id, err := LoadIdentity(fsys, "data", slog.New(slog.DiscardHandler))
				if id != c.right && err == nil || (err != nil) != (c.right == Identity{}) || err != nil && !errors.Is(err, ErrIdentityLost) {
					t.Errorf("%v and %v, log of %v: %v, %v", ids[0], ids[1], c.log, id, err)
				}
			}
		}
	}
}

// A power cut at any write leaves the identity of before or of after, in both copies once the server is started again.
func TestIdentityCrashAtEveryWrite(t *testing.T) {
	before, after := Identity{Server: 7}, Identity{Server: 7, Cluster: 9, Member: 2}
	for _, from := range []Identity{{}, before} { // The directory is new; or it has an identity.
		for step := 1; ; step++ {
			disk := simfs.New(uint64(step), simfs.Journal)
			if err := durable.MakeDir(disk, "data"); err != nil {
				t.Fatal(err)
			}
			if from.Server != 0 {
				if err := from.Save(disk, "data"); err != nil {
					t.Fatal(err)
				}
			}
			ops := 0
			disk.SetHook(func(simfs.Op) error {
				ops++
				if ops >= step {
					return errDiskFailed
				}
				return nil
			})
			err := after.Save(disk, "data")
			if err == nil {
				if step < 10 {
					t.Fatalf("only %d operations on the disk", step)
				}
				break
			}
			for outcome := range simfs.Torn + 1 {
				d := disk.CrashClone(outcome, uint64(step))
				id, err := LoadIdentity(d, "data", slog.New(slog.DiscardHandler))
				if err != nil || id != after && id != from && from.Server != 0 {
					t.Fatalf("crash at operation %d (%s): %v, %v", step, outcome, id, err)
				}
				both, err := identityIn(d, "data").Read()
				if err != nil || string(both[0].Text) != string(id.text()) || string(both[1].Text) != string(id.text()) {
					t.Fatalf("crash at operation %d (%s): %q and %q, %v", step, outcome, both[0].Text, both[1].Text, err)
				}
			}
		}
	}
}

// A file of a later version of this program is not damage.
func TestIdentityOfLaterVersionIsLeftAlone(t *testing.T) {
	fsys := vfs.NewMem()
	if err := identityIn(fsys, "data").Write([]byte("cleat 2\nwho knows\n")); err != nil {
		t.Fatal(err)
	}
	if _, err := LoadIdentity(fsys, "data", slog.New(slog.DiscardHandler)); err == nil || errors.Is(err, ErrIdentityLost) {
		t.Fatal(err)
	}
}

// Cut off at any step of putting aside, the server still knows that it has to, and in the end nothing is missing.
func TestPutAsideCrashAtEveryStep(t *testing.T) {
	for step := 1; ; step++ {
		disk := simfs.New(uint64(step), simfs.Journal)
		for _, dir := range []string{WALDir, MetaDir, StreamsDir, DamagedDir} {
			if err := durable.MakeDir(disk, "data/"+dir); err != nil {
				t.Fatal(err)
			}
			if err := durable.Replace(disk, filepath.Join("data/"+dir, "file"), ".new", []byte(dir)); err != nil {
				t.Fatal(err)
			}
		}
		if err := durable.Replace(disk, filepath.Join("data", IdentityFile), ".new", []byte("garbage")); err != nil {
			t.Fatal(err)
		}
		ops := 0
		disk.SetHook(func(simfs.Op) error {
			ops++
			if ops >= step {
				return errDiskFailed
			}
			return nil
		})
		aside := func(d vfs.FS) error {
			return New(Options{FS: d, Dir: "data", Logger: slog.New(slog.DiscardHandler)}).PutAllAside(ErrIdentityLost)
		}
		done := aside(disk) == nil
		d := disk.CrashClone(simfs.Outcome(step%4), uint64(step))
		left, _, err := belongings(d, "data")
		if err != nil {
			t.Fatal(err)
		}
		if !done && len(left) > 0 {
			if _, err := LoadIdentity(d, "data", slog.New(slog.DiscardHandler)); !errors.Is(err, ErrIdentityLost) {
				t.Fatalf("step %d: %v is left, and it is %v", step, left, err)
			}
		}
		if err := aside(d); err != nil {
			t.Fatal(err)
		}
		if n := countFiles(t, d, "data"); n != 5 {
			t.Fatalf("step %d: %d files are left of 5", step, n)
		}
		if done {
			if step < 10 {
				t.Errorf("only %d steps", step)
			}
			break
		}
	}
}

func TestDirectoryOfLaterFormatIsRefused(t *testing.T) {
	fsys := vfs.NewMem()
	if err := (Identity{Server: 1, Cluster: 1, Member: 1, Format: meta.Format + 1}).Save(fsys, "data"); err != nil {
		t.Fatal(err)
	}
	if _, _, err := ReadIdentity(fsys, "data"); err == nil || !strings.Contains(err.Error(), "install the newer build") {
		t.Error(err)
	}
}

// countFiles counts the files below a directory.
func countFiles(t *testing.T, fsys vfs.FS, dir string) (n int) {
	t.Helper()
	names, err := fsys.List(dir)
	if err != nil {
		t.Fatal(err)
	}
	for _, name := range names {
		if info, err := fsys.Stat(fsys.PathJoin(dir, name)); err == nil && info.IsDir() {
			n += countFiles(t, fsys, fsys.PathJoin(dir, name))
		} else {
			n++
		}
	}
	return n
}
