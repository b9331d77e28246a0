package export

import (
	"crypto/sha256"
	"fmt"
	"io"
	"os"
	"path/filepath"

	"github.com/cleatkv/cleat/internal/cli/archive"
)

// Fingerprint returns a text that changes when someone edits or deletes the files of an installed content. It ignores a
// directory's other files. An unreadable file counts as a missing one.
func (f File) Fingerprint(c *Content) string { return f.fingerprint(c.Tree.Names(), true) }

// FallbackFingerprint is Fingerprint after a revert. It covers every file that another try of c would replace or delete.
// It ignores directories, because an inner export may create one meanwhile.
func (f File) FallbackFingerprint(c *Content) string {
	names := c.Tree.Names()
	if d, err := f.directory(); f.Dir && err == nil {
		written, _ := d.written() // A failure changes the sum.
		names = append(names, written...)
	}
	return f.fingerprint(names, false)
}

func (f File) fingerprint(names []string, directories bool) string {
	sum := sha256.New()
	if !f.Dir {
		data, err := f.read()
		fmt.Fprintf(sum, "%t %s", err == nil, data)
	}
	for _, name := range names {
		path := filepath.Join(f.Path, name)
		info, err := os.Lstat(path)
		if err != nil || info.IsDir() && !directories {
			continue
		}
		fmt.Fprintf(sum, "%q %s\n", name, archive.KindOf(info.Mode()))
		if !info.Mode().IsRegular() {
			continue
		}
		if file, err := os.Open(path); err == nil {
			_, _ = io.Copy(sum, file) // A failure changes the sum.
			file.Close()
		}
	}
	return string(sum.Sum(nil))
}
