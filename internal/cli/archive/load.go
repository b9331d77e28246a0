package archive

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
)

// Load reads a directory without its entries named .git. It refuses symbolic links below dir, and special files.
func Load(dir string) (Tree, error) {
	if info, err := os.Stat(dir); err != nil {
		return nil, err
	} else if !info.IsDir() {
		return nil, fmt.Errorf("%s is not a directory", dir)
	}
	b := builder{tree: Tree{}}
	err := Walk(dir, func(name string, info fs.FileInfo) error {
		local, kind := filepath.Join(dir, name), KindOf(info.Mode())
		switch {
		case path.Base(name) == ".git": // In a submodule or a work tree, it is a file.
			return fs.SkipDir
		case info.Mode()&fs.ModeSymlink != 0:
			return fmt.Errorf("%s is a symbolic link: replace it with a copy, or remove it", local)
		case kind == "":
			return fmt.Errorf("%s is a special file: only regular files and directories can be stored", local)
		}
		f, err := os.Open(local)
		if err != nil {
			return err
		}
		defer f.Close()
		return b.add(name, kind, f)
	})
	return b.tree, err
}

// Walk calls fn for everything below dir, with its name in a Tree. It follows no symbolic link except dir itself. If fn
// returns fs.SkipDir, Walk skips only that entry and what is below it.
func Walk(dir string, fn func(name string, info fs.FileInfo) error) error {
	root := dir + string(filepath.Separator)
	return filepath.Walk(root, func(local string, info fs.FileInfo, err error) error {
		if local == root || info == nil {
			return err
		}
		name, _ := filepath.Rel(dir, local) // local is below dir.
		switch verdict := fn(filepath.ToSlash(name), info); {
		case verdict == nil:
			return err
		case verdict == fs.SkipDir && !info.IsDir():
			return nil
		default:
			return verdict
		}
	})
}
