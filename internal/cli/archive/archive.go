// Package archive stores a directory tree in one value, as a gzipped tar. A tree has only names, contents and
// executable bits, so the same tree gives the same tar on every host. Its compressed bytes depend on the Go release.
package archive

import (
	"archive/tar"
	"bytes"
	"cmp"
	"compress/gzip"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"path"
	"slices"
	"strings"
	"time"
)

// The limits of a tree. Every host holds it in memory, and a value can expand a thousandfold.
const (
	BytesMax   = 64 << 20
	EntriesMax = 10_000

	nameBytesMax = 1024
	baseBytesMax = 255                                       // of its last element, as in common file systems
	tarBytesMax  = BytesMax + EntriesMax*(nameBytesMax+2048) // with headers and padding
)

var (
	// ErrInvalid marks a value that Unpack refuses.
	ErrInvalid = errors.New("the value is not a valid directory archive")
	// ErrTooLarge marks a tree beyond the limits.
	ErrTooLarge = fmt.Errorf("the tree exceeds the limit of %d MiB or %d files and directories", BytesMax>>20, EntriesMax)
)

// Kind is the type of an entry.
type Kind string

// The kinds of entries.
const (
	File       Kind = "file"
	Executable Kind = "executable"
	Directory  Kind = "directory"
)

// KindOf returns the kind of a file with the given mode, or "" if a tree cannot hold it.
func KindOf(mode fs.FileMode) Kind {
	switch {
	case mode.IsDir():
		return Directory
	case !mode.IsRegular():
		return ""
	case mode&0o100 != 0:
		return Executable
	}
	return File
}

// Entry is a file or a directory.
type Entry struct {
	Kind Kind
	Data []byte
}

// Equal reports whether two entries have the same kind and content.
func (e Entry) Equal(other Entry) bool {
	return e.Kind == other.Kind && bytes.Equal(e.Data, other.Data)
}

// Tree maps relative, slash-separated names to entries. It has every parent of an entry, except for the root.
type Tree map[string]Entry

// Names returns the sorted names, so a directory precedes its entries.
func (t Tree) Names() []string { return slices.Sorted(maps.Keys(t)) }

// Files returns the number of entries that are not directories.
func (t Tree) Files() (n int) {
	for _, e := range t { // order: a count
		if e.Kind != Directory {
			n++
		}
	}
	return n
}

// Pack returns the tree as a gzipped tar.
func (t Tree) Pack() ([]byte, error) {
	var value bytes.Buffer
	zipper := gzip.NewWriter(&value)
	w := tar.NewWriter(zipper)
	for _, name := range t.Names() {
		e := t[name]
		// The time is arbitrary, but GNU tar warns about zero.
		h := &tar.Header{Typeflag: tar.TypeReg, Name: name, Mode: 0o755, Size: int64(len(e.Data)), ModTime: time.Unix(1e9, 0)}
		switch e.Kind {
		case Directory:
			h.Typeflag, h.Name = tar.TypeDir, name+"/"
		case File:
			h.Mode = 0o644
		}
		if err := w.WriteHeader(h); err != nil {
			return nil, fmt.Errorf("cannot pack %q: %w", name, err)
		}
		if _, err := w.Write(e.Data); err != nil {
			return nil, err
		}
	}
	err := cmp.Or(w.Close(), zipper.Close())
	return value.Bytes(), err
}

// Unpack reads a gzipped tar, which any tool may have written. It refuses links, special files, names outside the root,
// and trees beyond the limits. Its errors match ErrInvalid.
func Unpack(value []byte) (Tree, error) {
	t, err := unpack(value)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", ErrInvalid, err)
	}
	return t, nil
}

func unpack(value []byte) (Tree, error) {
	data, err := decompress(value)
	if err != nil {
		return nil, err
	}
	b, rest := builder{tree: Tree{}}, bytes.NewBuffer(data)
	for r := tar.NewReader(rest); ; {
		h, err := r.Next()
		switch {
		case err == io.EOF && len(bytes.Trim(rest.Bytes(), "\x00")) > 0:
			return nil, errors.New("data follows the end of the tar")
		case err == io.EOF:
			return b.tree, nil
		case err != nil:
			return nil, err
		case h.Typeflag == tar.TypeXGlobalHeader: // git archive records its commit there.
			continue
		case h.Typeflag != tar.TypeReg && h.Typeflag != tar.TypeDir:
			return nil, fmt.Errorf("%.200q is a link or a special file", h.Name)
		}
		name, kind := strings.TrimPrefix(h.Name, "./"), KindOf(fs.FileMode(h.Mode).Perm())
		if h.Typeflag == tar.TypeDir {
			name, kind = strings.TrimSuffix(name, "/"), Directory
		}
		if kind == Directory && (h.Name == "./" || h.Name == ".") {
			continue
		}
		if err := b.add(name, kind, r); err != nil {
			return nil, err
		}
	}
}

// Same reports whether two values are archives of the same tree, however they were compressed. A padded archive equals
// no other, because hosts of 0.9 refuse it.
func Same(a, b []byte) bool {
	x, err := Unpack(a)
	if err != nil {
		return false
	}
	y, err := Unpack(b)
	return err == nil && maps.EqualFunc(x, y, Entry.Equal) && !padded(a) && !padded(b)
}

// padded reports whether zeros follow the gzip data of a valid archive.
func padded(value []byte) bool {
	r, err := gzip.NewReader(bytes.NewReader(value))
	if err == nil {
		_, err = io.CopyN(io.Discard, r, tarBytesMax+1)
	}
	return err != io.EOF
}

// Gzipped reports whether a value starts as an archive does. It is much cheaper than a failed Unpack.
func Gzipped(value []byte) bool { return bytes.HasPrefix(value, []byte{0x1f, 0x8b}) }

// decompress returns the tar in a value, after it has verified the checksums. Like gzip, it joins consecutive members,
// and ignores zeros after the last: bsdtar pads its output to a whole block.
func decompress(value []byte) ([]byte, error) {
	if !Gzipped(value) {
		return nil, errors.New("it is not gzipped")
	}
	var data bytes.Buffer
	var member gzip.Reader
	for rest := bytes.NewBuffer(value); len(bytes.TrimLeft(rest.Bytes(), "\x00")) > 0; {
		if err := member.Reset(rest); err != nil {
			return nil, err
		}
		member.Multistream(false)
		if _, err := data.ReadFrom(io.LimitReader(&member, int64(tarBytesMax+1-data.Len()))); err != nil {
			return nil, err
		}
		if data.Len() > tarBytesMax {
			return nil, ErrTooLarge
		}
	}
	if !bytes.HasSuffix(data.Bytes(), make([]byte, 1024)) { // Package tar accepts a stream that ends between two entries.
		return nil, errors.New("it does not contain a complete tar")
	}
	return data.Bytes(), nil
}

// builder collects a tree. Directories and archives both pass through it, so hosts accept whatever can be stored.
type builder struct {
	tree  Tree
	bytes int64
}

// add adds an entry and its missing parents. content is not read for a directory.
func (b *builder) add(name string, kind Kind, content io.Reader) (err error) {
	if len(name) > nameBytesMax || len(path.Base(name)) > baseBytesMax {
		return fmt.Errorf("the name %.200q is longer than %d bytes, or has an element longer than %d", name, nameBytesMax, baseBytesMax)
	}
	if slices.ContainsFunc(strings.Split(name, "/"), func(part string) bool { return part == "" || part == "." || part == ".." }) {
		return fmt.Errorf("%q is not a plain name inside the directory", name)
	}
	if old, exists := b.tree[name]; exists && old.Kind == Directory && kind == Directory {
		return nil
	} else if exists {
		return fmt.Errorf("%q occurs twice", name)
	}
	if parent := path.Dir(name); parent != "." {
		if err := b.add(parent, Directory, nil); err != nil {
			return err
		}
	}
	e := Entry{Kind: kind}
	if kind != Directory {
		if e.Data, err = io.ReadAll(io.LimitReader(content, BytesMax-b.bytes+1)); err != nil {
			return err
		}
	}
	b.tree[name] = e
	b.bytes += int64(len(e.Data))
	if b.bytes > BytesMax || len(b.tree) > EntriesMax {
		return ErrTooLarge
	}
	return nil
}
