package disk

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"sync"
	"testing"

	"github.com/cleatkv/cleat/internal/sys/durable"
	"github.com/cockroachdb/pebble/v2/vfs"
)

// Files are read, appended to, replaced and removed while the background encrypts them.
func TestEncryptWhileInUse(t *testing.T) {
	dir := t.TempDir()
	at := func(i int) string { return filepath.Join(dir, "streams", fmt.Sprint(i)) }
	content := func(i int) []byte { return bytes.Repeat([]byte{byte(i), 1, 2, 3, 4}, 1000*(i+1)) }
	if err := os.Mkdir(filepath.Join(dir, "streams"), 0o700); err != nil {
		t.Fatal(err)
	}
	const n = 24
	for i := range n {
		if err := os.WriteFile(at(i), content(i), 0o600); err != nil {
			t.Fatal(err)
		}
	}
	opened, err := Open(Private, dir, testKeys)
	if err != nil {
		t.Fatal(err)
	}
	fs := opened.(*Encrypted)
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() { use(t, fs, i, at(i), content(i)) })
	}
	wg.Go(func() {
		if err := fs.Rest(context.Background(), dir, owned); err != nil {
			t.Error(err)
		}
	})
	wg.Wait()
	if names, err := filepath.Glob(filepath.Join(dir, "streams", "*"+copySuffix)); len(names) > 0 || err != nil {
		t.Errorf("left over: %v, %v", names, err)
	}
	for i := range n {
		if _, err := os.Stat(at(i)); (err == nil) != (i%4 != 3) {
			t.Errorf("file %d: %v", i, err)
		}
	}
}

// use works with one file: some are only read, others appended to, replaced again and again, or removed.
func use(t *testing.T, fs vfs.FS, i int, name string, content []byte) {
	old, err := fs.Open(name)
	if err != nil {
		t.Error(err)
		return
	}
	defer old.Close()
	want := content
	for round := range 20 {
		switch {
		case i%4 == 1:
			f, err := fs.OpenReadWrite(name, vfs.WriteCategoryUnspecified)
			if err == nil {
				_, err = f.WriteAt([]byte("more"), int64(len(want)))
				err = errors.Join(err, f.Close())
			}
			if err != nil {
				t.Error(err)
			}
			want = append(bytes.Clone(want), "more"...)
		case i%4 == 2:
			want = fmt.Appendf(nil, "round %d", round)
			if err := durable.Replace(fs, fs.PathJoin(filepath.Dir(name), filepath.Base(name)), ".new", want); err != nil {
				t.Error(err)
			}
		case i%4 == 3 && round == 5:
			if err := fs.Remove(name); err != nil {
				t.Error(err)
			}
			return
		}
		if got, err := readAll(fs, name); err != nil || !bytes.Equal(got, want) {
			t.Errorf("file %d, round %d: %d bytes, want %d, %v", i, round, len(got), len(want), err)
		}
		got := make([]byte, len(content))
		if _, err := old.ReadAt(got, 0); err != nil || !bytes.Equal(got, content) {
			t.Errorf("file %d, round %d: what was open before has changed, %v", i, round, err)
		}
	}
}
