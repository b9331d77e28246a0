package lsm

import (
	"errors"
	"io"
	"slices"
	"testing"

	"github.com/cockroachdb/pebble/v2"
	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/storage"
)

// A database whose manifest has lost the number of the last entry must not be used: it would number new entries like old ones.
func TestNumberOfLastEntryIsMissed(t *testing.T) {
	fs := vfs.NewMem()
	s, err := OpenStore(fs, "db")
	if err != nil {
		t.Fatal(err)
	}
	e, err := s.Open("a", storage.Options{})
	if err != nil {
		t.Fatal(err)
	}
	if err := errors.Join(e.Close(), s.Close()); err != nil {
		t.Fatal(err)
	}
	if s, err = OpenStore(fs, "db"); err == nil { // This starts a new manifest from the current state.
		err = s.Close()
	}
	if err != nil {
		t.Fatal(err)
	}
	desc, err := pebble.Peek("db", fs)
	if err != nil {
		t.Fatal(err)
	}
	f, err := fs.Open(desc.ManifestFilename)
	if err != nil {
		t.Fatal(err)
	}
	whole, err := io.ReadAll(f)
	if err := errors.Join(err, f.Close()); err != nil {
		t.Fatal(err)
	}
	noticed := 0
	for at := range whole {
		bad := slices.Clone(whole)
		bad[at] ^= 1
		damaged := vfs.NewMem()
		if _, err := vfs.Clone(fs, damaged, "db", "db"); err != nil {
			t.Fatal(err)
		}
		f, err := damaged.Create(desc.ManifestFilename, vfs.WriteCategoryUnspecified)
		if err != nil {
			t.Fatal(err)
		}
		_, err = f.Write(bad)
		if err := errors.Join(err, f.Close()); err != nil {
			t.Fatal(err)
		}
		s, err := OpenStore(damaged, "db")
		if corrupt := (*storage.CorruptError)(nil); errors.As(err, &corrupt) {
			noticed++
			continue
		}
		if err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{"c", "d", "e"} {
			if _, err := s.Open(name, storage.Options{}); err != nil {
				t.Fatal(err)
			}
		}
		if err := s.db.Compact(t.Context(), nil, []byte{0xff}, false); err != nil {
			t.Fatal(err)
		}
	}
	t.Logf("%d of %d damaged bytes are noticed", noticed, len(whole))
}
