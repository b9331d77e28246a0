//go:build unix

package archive

import (
	"archive/tar"
	"bytes"
	"compress/gzip"
	"errors"
	"fmt"
	"maps"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func shell(t *testing.T, dir, script string) []byte {
	t.Helper()
	cmd := exec.Command("sh", "-ec", script)
	cmd.Dir, cmd.Stderr = dir, os.Stderr
	out, err := cmd.Output()
	if err != nil {
		t.Fatal(err)
	}
	return out
}

func packed(t *testing.T, dir string) []byte {
	t.Helper()
	tree, err := Load(dir)
	if err != nil {
		t.Fatal(err)
	}
	value, err := tree.Pack()
	if err != nil {
		t.Fatal(err)
	}
	return value
}

func TestSameTreeGivesSameBytes(t *testing.T) {
	dir, long := t.TempDir(), strings.Repeat("n", 200)
	shell(t, dir, `mkdir -p a/empty a/sub/.git b; cd a; echo 1 >правила-規則.yml; echo 2 >sub/run; chmod +x sub/run; : >`+long+`
		echo x >sub/.git/HEAD; echo x >.git; echo 3 >.gitignore; ln -s a ../link`)
	want := Tree{"empty": {Kind: Directory}, "sub": {Kind: Directory}, "правила-規則.yml": {File, []byte("1\n")},
		"sub/run": {Executable, []byte("2\n")}, long: {Kind: File}, ".gitignore": {File, []byte("3\n")}}
	value := packed(t, filepath.Join(dir, "link"))
	if err := os.WriteFile(filepath.Join(dir, "value"), value, 0o600); err != nil {
		t.Fatal(err)
	}
	// The system's tar reads the value, and writes one of its own. The copy has other times and modes.
	foreign := shell(t, dir, "tar -xzmf value -C b; chmod -R go= b; tar -czf - -C b .")
	if !bytes.Equal(packed(t, filepath.Join(dir, "b")+"/"), value) {
		t.Error("a copy of the tree gives other bytes")
	}
	for _, value := range [][]byte{value, foreign} {
		if got, err := Unpack(value); err != nil || !maps.EqualFunc(got, want, Entry.Equal) {
			t.Errorf("unpacked %v, %v", got, err)
		}
	}
}

func TestLoadNamesWhatItRefuses(t *testing.T) {
	for script, want := range map[string]string{
		"ln -s .. sub/odd": "sub/odd is a symbolic link",
		"mkfifo sub/odd":   "sub/odd is a special file",
		"dd if=/dev/null of=sub/odd bs=1048576 seek=100000 2>&1": ErrTooLarge.Error(),
	} {
		dir := t.TempDir()
		shell(t, dir, "mkdir sub; "+script)
		if _, err := Load(dir); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("%s: %v", script, err)
		}
	}
}

func zipped(data []byte) []byte {
	var value bytes.Buffer
	w, _ := gzip.NewWriterLevel(&value, gzip.BestSpeed)
	_, _ = w.Write(data)
	_ = w.Close()
	return value.Bytes()
}

func TestUnpackRefusesBadArchives(t *testing.T) {
	tarOf := func(headers ...tar.Header) []byte {
		var data bytes.Buffer
		w := tar.NewWriter(&data)
		for _, h := range headers {
			if err := w.WriteHeader(&h); err != nil {
				t.Fatal(err)
			}
			_, _ = w.Write(make([]byte, h.Size))
		}
		_ = w.Close()
		return data.Bytes()
	}
	var many []tar.Header
	for i := range EntriesMax/10 + 1 {
		many = append(many, tar.Header{Name: fmt.Sprint(i, strings.Repeat("/d", 9))})
	}
	good := tarOf(tar.Header{Name: "a", Size: 3})
	for _, padding := range []int{0, 1, 9, 10240} { // As bsdtar adds it.
		if tree, err := Unpack(slices.Concat(zipped(good[:100]), zipped(good[100:]), make([]byte, padding))); err != nil || tree.Files() != 1 {
			t.Errorf("two members and %d zeros: %v", padding, err)
		}
	}
	corrupt := zipped(good)
	corrupt[len(corrupt)-6] ^= 1
	for name, value := range map[string][]byte{
		"empty":           nil,
		"text":            []byte("groups: []"),
		"no tar":          zipped(nil),
		"cut tar":         zipped(good[:1024]),
		"cut gzip":        zipped(good)[:40],
		"checksum":        corrupt,
		"padded, corrupt": slices.Concat(corrupt, make([]byte, 100)),
		"after padding":   slices.Concat(zipped(good), make([]byte, 100), zipped(good)),
		"two tars":        zipped(append(good, good...)),
		"parent":          zipped(tarOf(tar.Header{Name: "a/../../b"})),
		"absolute":        zipped(tarOf(tar.Header{Name: "/b"})),
		"root as a file":  zipped(tarOf(tar.Header{Name: "."})),
		"symbolic link":   zipped(tarOf(tar.Header{Name: "a", Typeflag: tar.TypeSymlink, Linkname: ".."})),
		"hard link":       zipped(tarOf(tar.Header{Name: "a", Typeflag: tar.TypeLink, Linkname: "../b"})),
		"pipe":            zipped(tarOf(tar.Header{Name: "a", Typeflag: tar.TypeFifo})),
		"duplicate":       zipped(tarOf(tar.Header{Name: "a"}, tar.Header{Name: "./a"})),
		"below a file":    zipped(tarOf(tar.Header{Name: "a"}, tar.Header{Name: "a/b"})),
		"long name":       zipped(tarOf(tar.Header{Name: strings.Repeat("a/", 600) + "a"})),
		"long element":    zipped(tarOf(tar.Header{Name: strings.Repeat("a", 256) + "/a"})),
		"many parents":    zipped(tarOf(many...)),
		"large file":      zipped(tarOf(tar.Header{Name: "a", Size: BytesMax + 1})),
		"endless":         bytes.Repeat(zipped(make([]byte, 1<<20)), 2000),
	} {
		if _, err := Unpack(value); !errors.Is(err, ErrInvalid) {
			t.Errorf("%s: %v", name, err)
		}
	}
}

func TestSameIgnoresCompression(t *testing.T) {
	dir := t.TempDir()
	shell(t, dir, "mkdir a; seq 999 >a/file")
	value := packed(t, filepath.Join(dir, "a"))
	if err := os.WriteFile(filepath.Join(dir, "value"), value, 0o600); err != nil {
		t.Fatal(err)
	}
	for script, want := range map[string]bool{
		"gunzip <value | gzip -1":                             true,
		"tar -cf - -C a . | gzip":                             true,
		"cat value; head -c 9 /dev/zero":                      false,
		"head -c 99 value":                                    false,
		"gunzip <value":                                       false,
		"cp -R a b; echo >>b/file; tar -cf - -C b . | gzip":   false,
		"cp -R a c; chmod +x c/file; tar -cf - -C c . | gzip": false,
		"cp -R a d; mkdir d/empty; tar -cf - -C d . | gzip":   false,
	} {
		other := shell(t, dir, "export COPYFILE_DISABLE=1; "+script) // The tar of macOS would add files for attributes.
		if Same(value, other) != want || Same(other, value) != want {
			t.Errorf("%s: Same is not %v", script, want)
		}
	}
}
