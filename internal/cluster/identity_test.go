package cluster

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"log/slog"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/internal/wal"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// kept is one of the files that say who a server is, with what it says.
type kept struct {
	name  string
	right string
	load  func(fsys vfs.FS, warn func(string)) (string, error)
}

var testIdentity = identity{server: 0xfeed, cluster: 0xbeef, member: 2, founder: true}

func keptFiles(t *testing.T, fsys vfs.FS) []kept {
	t.Helper()
	if err := fsys.MkdirAll("data", 0o755); err != nil {
		t.Fatal(err)
	}
	if err := testIdentity.save(fsys, "data"); err != nil {
		t.Fatal(err)
	}
	g := &genesis{Cluster: 0xbeef, Servers: []meta.Server{{ID: 0xfade, Member: 1}, {ID: 0xfeed, Member: 2}}}
	c := &Cluster{host: &host{opts: Options{FS: fsys, Dir: "data"}, id: testIdentity}}
	if err := newBootstrapper(c).accept(g); err != nil {
		t.Fatal(err)
	}
	return []kept{
		{identityFile, fmt.Sprint(testIdentity), func(fsys vfs.FS, warn func(string)) (string, error) {
			id, err := loadIdentity(fsys, "data", slog.New(warner(warn)))
			return fmt.Sprint(id), err
		}},
		{genesisFile, asJSON(t, g), func(fsys vfs.FS, warn func(string)) (string, error) {
			c := &Cluster{host: &host{opts: Options{FS: fsys, Dir: "data", Logger: slog.New(warner(warn))}, id: testIdentity}}
			g, err := newBootstrapper(c).loadGenesis()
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
func (w warner) WithGroup(string) slog.Handler      { return w }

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
	good, err := readFile(disk, paths[0])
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
		for _, path := range []string{filepath.Join("data", k.name), filepath.Join("data", copiesDir, k.name)} {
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
				both, err := (doubled{d, "data", k.name}).read()
				if err != nil || both[0].err != nil || both[1].err != nil || string(both[0].text) != string(both[1].text) {
					t.Fatalf("%s %s: not repaired: %v %v %v", path, what, both[0].err, both[1].err, err)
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
		paths := []string{filepath.Join("data", k.name), filepath.Join("data", copiesDir, k.name)}
		spoilings(t, disk, paths, func(what string, d *simfs.FS) {
			got, err := k.load(d, func(string) {})
			switch {
			case k.name == genesisFile && got == "" && err == nil:
			case k.name == identityFile && errors.Is(err, errIdentityLost):
			default:
				t.Fatalf("both %s %s: %q, %v", k.name, what, got, err)
			}
		})
	}
}

// Of two copies that are whole the later one counts, wherever it is, and that is never guessed.
func TestLaterIdentityCounts(t *testing.T) {
	blank := identity{server: 7}
	first := identity{server: 7, cluster: 9, member: 2, founder: true}
	seated := identity{server: 7, cluster: 9, member: 107}
	recovered := identity{server: 7, cluster: 10, member: 107}
	stranger := identity{server: 8, cluster: 9, member: 3}
	for _, c := range []struct {
		a, b  identity
		log   identity // whose the log is, if there is one
		right identity // zero if nobody knows
	}{
		{blank, first, identity{}, first},
		{blank, seated, identity{}, seated},
		{first, seated, identity{}, seated},
		{seated, recovered, recovered, recovered},
		{seated, recovered, seated, seated},
		{seated, recovered, identity{}, identity{}},
		{seated, stranger, stranger, stranger},
		{seated, stranger, blank, identity{}},
	} {
		for _, swapped := range []bool{false, true} {
			fsys := vfs.NewMem()
			ids := []identity{c.a, c.b}
			if swapped {
				slices.Reverse(ids)
			}
			for i, dir := range identityIn(fsys, "data").places() {
				if err := identityIn(fsys, "data").put(dir, ids[i].text()); err != nil {
					t.Fatal(err)
				}
			}
			if c.log.server != 0 {
				l, err := wal.Open(wal.Options{FS: fsys, Dir: "data/wal", ServerID: c.log.server, ClusterID: c.log.cluster, Stepped: true})
				if err != nil {
					t.Fatal(err)
				}
				if err := l.Close(); err != nil {
					t.Fatal(err)
				}
			}
			for range 2 { // The second time both are the same.
				id, err := loadIdentity(fsys, "data", slog.New(slog.DiscardHandler))
				if id != c.right && err == nil || (err != nil) != (c.right == identity{}) || err != nil && !errors.Is(err, errIdentityLost) {
					t.Errorf("%v and %v, log of %v: %v, %v", ids[0], ids[1], c.log, id, err)
				}
			}
		}
	}
}

// A power cut at any write leaves the identity of before or of after, in both copies once the server is started again.
func TestIdentityCrashAtEveryWrite(t *testing.T) {
	before, after := identity{server: 7}, identity{server: 7, cluster: 9, member: 2}
	for _, from := range []identity{{}, before} { // The directory is new; or it has an identity.
		for step := 1; ; step++ {
			disk := simfs.New(uint64(step), simfs.Journal)
			if err := durable.MakeDir(disk, "data"); err != nil {
				t.Fatal(err)
			}
			if from.server != 0 {
				if err := from.save(disk, "data"); err != nil {
					t.Fatal(err)
				}
			}
			ops := 0
			disk.SetHook(func(simfs.Op) error {
				if ops++; ops >= step {
					return errDiskGone
				}
				return nil
			})
			err := after.save(disk, "data")
			if err == nil {
				if step < 10 {
					t.Fatalf("only %d operations on the disk", step)
				}
				break
			}
			for outcome := range simfs.Torn + 1 {
				d := disk.CrashClone(outcome, uint64(step))
				id, err := loadIdentity(d, "data", slog.New(slog.DiscardHandler))
				if err != nil || id != after && id != from && from.server != 0 {
					t.Fatalf("crash at operation %d (%s): %v, %v", step, outcome, id, err)
				}
				both, err := identityIn(d, "data").read()
				if err != nil || string(both[0].text) != string(id.text()) || string(both[1].text) != string(id.text()) {
					t.Fatalf("crash at operation %d (%s): %q and %q, %v", step, outcome, both[0].text, both[1].text, err)
				}
			}
		}
	}
}

// A directory of before there were copies gets them, and there is nothing to warn of.
func TestDirectoryWithoutCopiesGetsThem(t *testing.T) {
	fsys := vfs.NewMem()
	files := keptFiles(t, fsys)
	if err := fsys.RemoveAll("data/" + copiesDir); err != nil {
		t.Fatal(err)
	}
	var said []string
	for _, k := range files {
		if got, err := k.load(fsys, func(text string) { said = append(said, text) }); err != nil || got != k.right {
			t.Fatalf("%s: %q %v", k.name, got, err)
		}
	}
	for _, k := range files {
		if _, err := fsys.Stat("data/" + copiesDir + "/" + k.name); err != nil {
			t.Error(err)
		}
	}
	if len(said) > 1 { // The second file finds the directory, and not its copy in it.
		t.Errorf("the log says %q", said)
	}
}

// A file of a later version of this program is not damage.
func TestIdentityOfLaterVersionIsLeftAlone(t *testing.T) {
	fsys := vfs.NewMem()
	if err := identityIn(fsys, "data").write([]byte("cleat 2\nwho knows\n")); err != nil {
		t.Fatal(err)
	}
	if _, err := loadIdentity(fsys, "data", slog.New(slog.DiscardHandler)); err == nil || errors.Is(err, errIdentityLost) {
		t.Fatal(err)
	}
}

// forget takes both copies of a server's identity.
func forget(t *testing.T, fsys vfs.FS) {
	t.Helper()
	for _, dir := range identityIn(fsys, "data").places() {
		if err := fsys.Remove(filepath.Join(dir, identityFile)); err != nil {
			t.Fatal(err)
		}
	}
}

// A single server that does not know who it is has data that nobody else has: it stops, and says what to do.
func TestSingleServerWithoutIdentityRefuses(t *testing.T) {
	synctest.Test(t, testSingleServerWithoutIdentityRefuses)
}

func testSingleServerWithoutIdentityRefuses(t *testing.T) {
	fsys := vfs.NewMem()
	c := start(t, Options{FS: fsys})
	create(t, c, bucket("b", 1, api.FileStorage))
	if err := c.Close(); err != nil {
		t.Fatal(err)
	}
	before := filesBelow(t, fsys, "data")
	forget(t, fsys)
	err := New(Options{FS: fsys, Dir: "data", Hooks: deaf{}, Logger: logger(t)}).Start()
	if err == nil || !strings.Contains(err.Error(), "restore the file from a backup") || !strings.Contains(err.Error(), identityFile) {
		t.Fatal(err)
	}
	if after := filesBelow(t, fsys, "data"); len(after) != len(before)-2 {
		t.Errorf("files %v, they were %v", after, before)
	}
}

// A server of a cluster that has lost its identity, and has its log, is the same server still: it keeps its replicas, the
// only ones of their buckets too, and takes another seat in the meta group.
func TestServerWithoutIdentityGoesByItsLog(t *testing.T) {
	synctest.Test(t, testServerWithoutIdentityGoesByItsLog)
}

func testServerWithoutIdentityGoesByItsLog(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	c.putAnywhere(0, "KV_b", "$KV.b.k", "v")
	for i := range 3 { // One of them is on the server that forgets.
		create(t, c.servers[0], bucket(fmt.Sprint("only", i), 1, api.FileStorage))
		c.putAnywhere(0, fmt.Sprint("KV_only", i), fmt.Sprintf("$KV.only%d.k", i), "v")
	}
	before := c.settled("KV_b", 3)
	was := c.servers[1].identity()
	c.servers[1].Close()
	forget(t, c.fs[1])
	c.start(1)
	c.formed(1)
	if now := c.servers[1].identity(); now.server != was.server || now.cluster != was.cluster || now.member == was.member {
		t.Fatalf("it was %+v and is %+v", was, now)
	}
	c.seated(1, was.member)
	if after := c.settled("KV_b", 3); !slices.Equal(after.Replicas, before.Replicas) {
		t.Errorf("replicas %v, they were %v", after.Replicas, before.Replicas)
	}
	for i := range 3 {
		name := fmt.Sprint("KV_only", i)
		at := slices.IndexFunc(c.servers, func(s *Cluster) bool {
			_, has := c.servers[0].Stream("$G", name).Assignment().On(s.id.server)
			return has
		})
		if v, err := get(t, waitStream(t, c.servers[at], name), fmt.Sprintf("$KV.only%d.k", i)); err != nil || v != "v" {
			t.Errorf("%s on server %d: %q %v", name, at, v, err)
		}
	}
	c.servers[1].Close()
	c.start(1)
	c.formed(1)
	c.settled("KV_b", 3)
}

// A server of a cluster that nothing tells who it is joins as a new one. What it held is put aside, and nothing of it is
// deleted; its replicas are made anew in its place.
func TestServerWithoutAnythingJoinsAsNew(t *testing.T) {
	synctest.Test(t, testServerWithoutAnythingJoinsAsNew)
}

func testServerWithoutAnythingJoinsAsNew(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	for i := range 30 {
		c.putAnywhere(i%3, "KV_b", fmt.Sprintf("$KV.b.k%d", i), "v")
	}
	c.settled("KV_b", 3)
	was := c.servers[1].identity()
	for _, s := range c.servers[1:] {
		s.Close()
	}
	forget(t, c.fs[1])
	held := 0
	for _, path := range filesBelow(t, c.fs[1], "data") {
		if strings.HasSuffix(path, ".wal") {
			b, err := readFile(c.fs[1], path)
			if err != nil {
				t.Fatal(err)
			}
			clear(b[:4096])
			clear(b[len(b)-4096:])
			if err := durable.Replace(c.fs[1], filepath.Join(filepath.Dir(path), filepath.Base(path)), ".new", b); err != nil {
				t.Fatal(err)
			}
		}
		if !strings.HasPrefix(path, "data/"+ballastDir) && path != "data/lock" {
			held++
		}
	}
	c.start(1)
	select { // One of three is left, and one does not know who it is: that is no majority.
	case <-c.servers[1].Formed():
		t.Fatal("it was admitted by a minority")
	default:
	}
	if names, err := c.fs[1].List("data"); err != nil || slices.ContainsFunc(names, func(n string) bool { return strings.HasPrefix(n, "identity-lost-") }) {
		t.Fatalf("put aside before anybody has answered: %v %v", names, err)
	}
	c.start(2)
	c.formed(1)
	if now := c.servers[1].identity(); now.server == was.server || now.cluster != was.cluster || now.member == was.member {
		t.Fatalf("it was %+v and is %+v", was, now)
	}
	c.seated(1, was.member)
	eventually(t, "a replica of the new server in the place of the old one's", func() bool {
		a := c.servers[0].Stream("$G", "KV_b").Assignment()
		_, old := a.On(was.server)
		return !old && a.Plan == nil && len(a.Replicas) == 3
	})
	c.settled("KV_b", 3)
	names, err := c.fs[1].List("data")
	if err != nil {
		t.Fatal(err)
	}
	at := slices.IndexFunc(names, func(n string) bool { return strings.HasPrefix(n, "identity-lost-") })
	if at < 0 {
		t.Fatalf("nothing was put aside: %v", names)
	}
	if aside := filesBelow(t, c.fs[1], "data/"+names[at]); len(aside) != held {
		t.Errorf("%d files were put aside, it had %d: %v", len(aside), held, aside)
	}
}

// Cut off at any step of putting aside, the server still knows that it has to, and in the end nothing is missing.
func TestPutAsideCrashAtEveryStep(t *testing.T) {
	for step := 1; ; step++ {
		disk := simfs.New(uint64(step), simfs.Journal)
		for _, dir := range []string{walDir, metaDir, streamsDir, damagedDir} {
			if err := durable.MakeDir(disk, "data/"+dir); err != nil {
				t.Fatal(err)
			}
			if err := durable.Replace(disk, filepath.Join("data/"+dir, "file"), ".new", []byte(dir)); err != nil {
				t.Fatal(err)
			}
		}
		if err := durable.Replace(disk, filepath.Join("data", identityFile), ".new", []byte("garbage")); err != nil {
			t.Fatal(err)
		}
		ops := 0
		disk.SetHook(func(simfs.Op) error {
			if ops++; ops >= step {
				return errDiskGone
			}
			return nil
		})
		aside := func(d vfs.FS) error {
			return (&bootstrapper{c: &Cluster{host: &host{opts: Options{FS: d, Dir: "data", Logger: logger(t)}}}, identityLoss: errIdentityLost}).putAllAside()
		}
		done := aside(disk) == nil
		d := disk.CrashClone(simfs.Outcome(step%4), uint64(step))
		left, _, err := belongings(d, "data")
		if err != nil {
			t.Fatal(err)
		}
		if !done && len(left) > 0 {
			if _, err := loadIdentity(d, "data", slog.New(slog.DiscardHandler)); !errors.Is(err, errIdentityLost) {
				t.Fatalf("step %d: %v is left, and it is %v", step, left, err)
			}
		}
		if err := aside(d); err != nil {
			t.Fatal(err)
		}
		if n := len(filesBelow(t, d, "data")); n != 5 {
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

// A founder that has lost what was agreed on before the meta group had a checkpoint must not take itself for the only one.
func TestFounderWithoutGenesisTakesANewSeat(t *testing.T) {
	synctest.Test(t, testFounderWithoutGenesisTakesANewSeat)
}

func testFounderWithoutGenesisTakesANewSeat(t *testing.T) {
	c := newTrio(t, 3)
	create(t, c.servers[0], bucket("b", 3, api.FileStorage))
	was := c.servers[1].identity()
	c.servers[1].Close()
	for _, path := range filesBelow(t, c.fs[1], "data") { // As if the power had been cut before any checkpoint.
		if strings.HasPrefix(path, "data/"+metaDir) || strings.HasSuffix(path, genesisFile) {
			if err := c.fs[1].Remove(path); err != nil {
				t.Fatal(err)
			}
		}
	}
	c.start(1)
	c.formed(1)
	c.seated(1, was.member)
	c.settled("KV_b", 3)
}
