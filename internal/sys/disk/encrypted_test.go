package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cleatkv/cleat/sim/simfs"
	"github.com/cleatkv/cleat/test/effort"
)

var testKeys = Keys{Key: "a key of tests"}

func openKeys(t testing.TB, disk vfs.FS, k Keys) vfs.FS {
	t.Helper()
	fs, err := Open(disk, "data", k)
	if err != nil {
		t.Fatal(err)
	}
	return fs
}

func newDisk(t testing.TB, seed uint64) *simfs.FS {
	t.Helper()
	d := simfs.New(seed, simfs.Names(seed%2))
	if err := errors.Join(d.MkdirAll("data", 0o700), durable.SyncDir(d, "."), durable.SyncDir(d, "data")); err != nil {
		t.Fatal(err)
	}
	return d
}

// A file holds what was written to it, wherever and in whatever pieces; what was synced is there after a power cut, and as
// long as nothing was written over it.
func TestFileAgainstModel(t *testing.T) {
	for seed := range effort.Pick[uint64](16, 60) {
		disk := newDisk(t, seed)
		rng := rand.New(rand.NewPCG(seed, 1))
		var model []byte                // what the file holds
		var synced []byte               // what it held at the last sync
		touched := make(map[int64]bool) // bytes of it that were overwritten since
		fs := openKeys(t, disk, Keys{Key: "k", Cipher: Cipher(seed % 2)})
		f, err := fs.Create("data/f", vfs.WriteCategoryUnspecified)
		if err == nil {
			err = errors.Join(f.Sync(), durable.SyncDir(fs, "data"))
		}
		if err != nil {
			t.Fatal(err)
		}
		nonces := make(map[[24]byte][16]byte)
		for step := range 200 {
			what := fmt.Sprintf("seed %d, step %d", seed, step)
			checkNonces(t, what, disk, nonces)
			switch n := rng.IntN(20); {
			case n < 12:
				at := int64(len(model))
				if rng.IntN(4) == 0 {
					at = rng.Int64N(at + 700)
				}
				p := make([]byte, rng.IntN([]int{30, 600, 5000}[rng.IntN(3)])+1)
				for i := range p {
					p[i] = byte(rng.Uint32()) * byte(seed/2%2) // Zeros are data, too.
					touched[at+int64(i)] = true
				}
				if end := at + int64(len(p)); end > int64(len(model)) {
					model = append(model, make([]byte, end-int64(len(model)))...)
				}
				copy(model[at:], p)
				if _, err := f.WriteAt(p, at); err != nil {
					t.Fatal(what, err)
				}
			case n < 15:
				if err := f.Sync(); err != nil {
					t.Fatal(what, err)
				}
				synced = bytes.Clone(model)
				clear(touched)
			case n < 17:
				if err := f.Close(); err != nil {
					t.Fatal(what, err)
				}
				if f, err = fs.OpenReadWrite("data/f", vfs.WriteCategoryUnspecified); err != nil {
					t.Fatal(what, err)
				}
			case n < 18:
				left := disk.CrashClone(simfs.Outcome(rng.IntN(5)), rng.Uint64())
				model = checkSynced(t, what, left, synced, touched)
				disk, fs = left, openKeys(t, left, testKeysOf(seed))
				if f, err = fs.OpenReadWrite("data/f", vfs.WriteCategoryUnspecified); err != nil {
					t.Fatal(what, err)
				}
				if got, err := io.ReadAll(f); err != nil || !bytes.Equal(got, model) {
					for i := range got {
						if got[i] != model[i] {
							t.Fatalf("%s: opening the file for writing changed byte %d of %d (%x, was %x), %v", what, i, len(got), got[i], model[i], err)
						}
					}
				}
			}
			if info, err := f.Stat(); err != nil || info.Size() != int64(len(model)) {
				t.Fatalf("%s: size %d, want %d, %v", what, info.Size(), len(model), err)
			}
			at := rng.Int64N(int64(len(model)) + 1)
			p := make([]byte, rng.IntN(3000))
			n, err := f.ReadAt(p, at)
			want := model[at:min(len(model), int(at)+len(p))]
			if n != len(want) || !bytes.Equal(p[:n], want) || n < len(p) && err != io.EOF {
				t.Fatalf("%s: read %d of %d at %d of %d: %v", what, n, len(p), at, len(model), err)
			}
		}
	}
}

// checkNonces looks at what is on the disk: no two blocks were ever sealed with the same key and nonce. A block that is cut
// in the middle counts for none.
func checkNonces(t *testing.T, what string, disk vfs.FS, seen map[[24]byte][16]byte) {
	t.Helper()
	b, err := readAll(disk, "data/f")
	if err != nil {
		t.Fatal(what, err)
	}
	for at := shadowsAt; at+sealBytes < len(b); {
		block := b[at:min(len(b), at+sealedBytes)]
		if at += sealedBytes; at-sealedBytes < headBytes {
			block = b[at-sealedBytes:][:shadowHead+sealedBytes]
			at += shadowBytes - sealedBytes
		}
		if isZero(block[:24]) {
			continue
		}
		id, sum := [24]byte(block), [16]byte(block[24:])
		if old, ok := seen[id]; ok && old != sum && old != [16]byte{} && sum != [16]byte{} {
			t.Fatalf("%s: a nonce was used twice", what)
		}
		seen[id] = sum
	}
}

func testKeysOf(seed uint64) Keys { return Keys{Key: "k", Cipher: Cipher(seed % 2)} }

// checkSynced opens what a power cut left, and returns what it holds.
func checkSynced(t *testing.T, what string, disk vfs.FS, synced []byte, touched map[int64]bool) []byte {
	t.Helper()
	fs, err := Open(disk, "data", Keys{Key: "k"})
	if err != nil {
		t.Fatal(what, err)
	}
	b, err := readAll(fs, "data/f")
	if err != nil {
		t.Fatal(what, err)
	}
	if len(b) < len(synced) {
		t.Fatalf("%s: %d bytes are left of %d", what, len(b), len(synced))
	}
	for i := range synced {
		if b[i] != synced[i] && !touched[int64(i)] {
			t.Fatalf("%s: byte %d of %d, which was synced, is lost", what, i, len(synced))
		}
	}
	return b
}

// files are what the tests of a whole directory have in it.
func files() map[string][]byte {
	big := make([]byte, 300<<10)
	for i := range big {
		big[i] = byte(i * i / 7)
	}
	return map[string][]byte{
		"data/server.id": []byte("who it is"), "data/wal/1.wal": big[:8<<10], "data/streams/a/block": big, "data/streams/a/empty": nil,
		"data/streams/b/index": big[:777],
	}
}

func owned(name string) bool { return !strings.HasPrefix(name, "keyring") }

func writeFiles(t testing.TB, fs vfs.FS) {
	t.Helper()
	for name, content := range files() {
		if err := fs.MkdirAll(fs.PathDir(name), 0o700); err != nil {
			t.Fatal(err)
		}
		if err := durable.Replace(fs, fs.PathJoin(fs.PathDir(name), fs.PathBase(name)), ".new", content); err != nil {
			t.Fatal(err)
		}
	}
	for _, dir := range []string{"data/streams", "data"} {
		if err := durable.SyncDir(fs, dir); err != nil {
			t.Fatal(err)
		}
	}
}

func checkFiles(t testing.TB, what string, fs vfs.FS) {
	t.Helper()
	for name, want := range files() {
		got, err := readAll(fs, name)
		info, err2 := fs.Stat(name)
		if err = errors.Join(err, err2); err != nil || !bytes.Equal(got, want) || info.Size() != int64(len(want)) {
			t.Fatalf("%s: %s has %d bytes, of %d, or others, %v", what, name, len(got), len(want), err)
		}
	}
}

// inPlain lists the files that hold what was written to them.
func inPlain(t testing.TB, disk vfs.FS) (names []string) {
	t.Helper()
	for name, content := range files() {
		if b, err := readAll(disk, name); err != nil {
			t.Fatal(err)
		} else if len(content) > 0 && bytes.Contains(b, content[:min(9, len(content))]) {
			names = append(names, name)
		}
	}
	return names
}

// A directory in plain is encrypted, and one under one key comes under another, wherever on the way the power fails: with
// both keys it opens, and has everything. Afterwards the new key is enough.
func TestPowerCutsWhileKeysChange(t *testing.T) {
	for _, c := range []struct {
		name          string
		before, after Keys
	}{
		{"from plain", Keys{}, Keys{Key: "new"}},
		{"another key", Keys{Key: "old"}, Keys{Key: "new", Previous: "old"}},
		{"another cipher", Keys{Key: "new"}, Keys{Key: "new", Cipher: AES}},
	} {
		t.Run(c.name, func(t *testing.T) {
			disk := newDisk(t, 1)
			writeFiles(t, openKeys(t, disk, c.before))
			cuts, looking := 0, false
			disk.SetHook(func(op simfs.Op) error {
				if !op.Writes() || looking {
					return nil
				}
				looking = true
				cuts++
				for _, o := range []simfs.Outcome{simfs.Nothing, simfs.Everything, simfs.Prefix, simfs.Subset} {
					left := disk.CrashClone(o, uint64(op.Seq))
					what := fmt.Sprintf("power cut before %v, leaving %v", op, o)
					fs := openKeys(t, left, c.after)
					checkFiles(t, what, fs)
					if e := fs.(*Encrypted); cuts%5 == 0 {
						if err := e.Rest(context.Background(), "data", owned); err != nil {
							t.Fatal(what, err)
						}
						checkFiles(t, what+", afterwards", openKeys(t, left, Keys{Key: "new", Cipher: c.after.Cipher}))
					}
				}
				looking = false
				return nil
			})
			fs := openKeys(t, disk, c.after).(*Encrypted)
			f, err := fs.OpenReadWrite("data/wal/1.wal", vfs.WriteCategoryUnspecified)
			if err == nil {
				err = f.Close()
			}
			if err == nil {
				err = fs.Rest(context.Background(), "data", owned)
			}
			if err != nil {
				t.Fatal(err)
			}
			disk.SetHook(nil)
			if cuts < 40 {
				t.Errorf("only %d cuts", cuts)
			}
			if names := inPlain(t, disk); names != nil || !fs.Settled() {
				t.Errorf("still in plain: %v, settled %v", names, fs.Settled())
			}
			checkFiles(t, "at last", openKeys(t, disk, Keys{Key: "new", Cipher: c.after.Cipher}))
			if c.before.Key == "old" {
				if _, err := Open(disk, "data", c.before); !errors.Is(err, ErrKeyWrong) {
					t.Errorf("the old key is answered with %v", err)
				}
			}
		})
	}
}

// A wrong or missing key is refused, and nothing is touched; so is a directory without its keyring.
func TestWrongKeyTouchesNothing(t *testing.T) {
	disk := newDisk(t, 1)
	writeFiles(t, openKeys(t, disk, testKeys))
	disk.SetHook(func(op simfs.Op) error {
		if op.Writes() {
			t.Errorf("%v", op)
		}
		return nil
	})
	for want, k := range map[error]Keys{ErrKeyMissing: {}, ErrKeyWrong: {Key: "x", Previous: "y"}} {
		if _, err := Open(disk, "data", k); !errors.Is(err, want) {
			t.Errorf("%+v: %v", k, err)
		}
	}
	checkFiles(t, "with the key", openKeys(t, disk, testKeys))
	disk.SetHook(nil)
	if err := errors.Join(disk.Remove("data/"+keyringName), disk.Remove("data/"+keyringCopy)); err != nil {
		t.Fatal(err)
	}
	for _, k := range []Keys{{}, testKeys} {
		if _, err := Open(disk, "data", k); err == nil {
			t.Errorf("%+v: a directory without its keyring was opened", k)
		}
	}
}

// Of the two files with the keys one is enough, and the other one is made good again.
func TestDamagedKeyring(t *testing.T) {
	for _, name := range []string{keyringName, keyringCopy} {
		disk := newDisk(t, 1)
		writeFiles(t, openKeys(t, disk, testKeys))
		if err := disk.FlipBit("data/"+name, 100, 1); err != nil {
			t.Fatal(err)
		}
		fs := openKeys(t, disk, testKeys)
		checkFiles(t, name, fs)
		if err := durable.Replace(fs, fs.PathJoin("data", "x"), ".new", nil); err != nil {
			t.Fatal(err)
		}
		r := keyring{disk: disk, dir: "data"}
		if found, damage, err := r.read(); len(found) != 2 || damage != nil || err != nil {
			t.Errorf("%s: %d are right, %v, %v", name, len(found), damage, err)
		}
	}
}

// A flipped bit does no harm, and is reported. More of them harm the block that they are in, and nothing else.
func TestFlippedBits(t *testing.T) {
	const name = "data/streams/a/block"
	disk := newDisk(t, 1)
	writeFiles(t, openKeys(t, disk, testKeys))
	want := files()[name]
	rng := rand.New(rand.NewPCG(1, 1))
	for try := range 200 {
		left := disk.CrashClone(simfs.Everything, 1)
		at := rng.Int64N(lengthOf(int64(len(want))) - 2)
		flips := 1 + try%2
		for i := range flips {
			if err := left.FlipBit(name, at+int64(i), uint(rng.IntN(8))); err != nil {
				t.Fatal(err)
			}
		}
		k, reports := testKeys, 0
		k.Report = func(string) { reports++ }
		got, err := readAll(openKeys(t, left, k), name)
		if err != nil || len(got) != len(want) {
			t.Fatalf("%d bits flipped at %d: %d bytes are left, %v", flips, at, len(got), err)
		}
		if at < headBytes-1 || flips == 1 {
			if !bytes.Equal(got, want) || at >= headBytes && reports == 0 {
				t.Fatalf("%d bits flipped at %d: it is right: %v, %d reports", flips, at, bytes.Equal(got, want), reports)
			}
			continue
		}
		if bytes.Equal(got, want) {
			t.Fatalf("%d bits flipped at %d: nobody finds out", flips, at)
		}
		for i := range got {
			if harmed := place(int64(i) / blockBytes); got[i] != want[i] && (at+1 < harmed || at >= harmed+sealedBytes) {
				t.Fatalf("%d bits flipped at %d: byte %d is wrong", flips, at, i)
			}
		}
	}
}
