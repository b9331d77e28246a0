package archive

import (
	"fmt"
	"io/fs"
	"os"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// Source is a directory as Read has found it.
type Source struct {
	Tree    Tree
	Private []string // the files that other users cannot read

	dir          string
	ownerOnly    map[string]bool // the entries that not even the owner's group can read
	repositories []string        // the directories below dir that have a .git
}

// Load returns the tree of Read.
func Load(dir string, exclude ...Pattern) (Tree, error) {
	s, err := Read(dir, exclude)
	return s.Tree, err
}

// Read reads a directory without its entries named .git, the state of an export, and what a pattern matches. It refuses
// symbolic links below dir, and special files.
func Read(dir string, exclude []Pattern) (Source, error) {
	if info, err := os.Stat(dir); err != nil {
		return Source{}, err
	} else if !info.IsDir() {
		return Source{}, fmt.Errorf("%s is not a directory", dir)
	}
	b, private := builder{tree: Tree{}}, map[string]bool{}
	s := Source{Tree: b.tree, dir: dir, ownerOnly: map[string]bool{}}
	err := Walk(dir, func(name string, info fs.FileInfo) error {
		local, kind := filepath.Join(dir, name), KindOf(info.Mode())
		switch {
		case path.Base(name) == ".git": // In a submodule or a work tree, it is a file.
			if name != ".git" {
				s.repositories = append(s.repositories, path.Dir(name))
			}
			return fs.SkipDir
		case isState(local):
			return fs.SkipDir
		case slices.ContainsFunc(exclude, func(p Pattern) bool { return p.matches(name, info.IsDir()) }):
			return fs.SkipDir
		case info.Mode()&fs.ModeSymlink != 0:
			return linkError(local)
		case kind == "":
			return fmt.Errorf("%s is a special file: only regular files and directories can be stored", local)
		}
		shared := fs.FileMode(0o044)
		if kind == Directory {
			shared = 0o011
		}
		s.ownerOnly[name] = s.ownerOnly[path.Dir(name)] || info.Mode()&shared == 0
		if kind == Directory {
			private[name] = private[path.Dir(name)] || info.Mode()&0o001 == 0
		} else if private[path.Dir(name)] || info.Mode()&0o004 == 0 {
			s.Private = append(s.Private, name)
		}
		f, err := os.Open(local)
		if err != nil {
			return err
		}
		defer f.Close()
		return b.add(name, kind, f)
	})
	return s, err
}

// OwnerOnly returns those of the named files that only their owner can read.
func (s Source) OwnerOnly(names []string) []string {
	return slices.DeleteFunc(slices.Clone(names), func(name string) bool { return !s.ownerOnly[name] })
}

// linkError refuses a symbolic link. Kubernetes mounts a volume as links into ..data, and those cannot be replaced.
func linkError(link string) error {
	data := filepath.Join(filepath.Dir(link), "..data")
	if _, err := os.Readlink(data); err == nil {
		return fmt.Errorf("%s is a mounted ConfigMap or Secret, whose files are symbolic links: use --dir %s", filepath.Dir(link), data)
	}
	if dir, _ := filepath.Abs(filepath.Dir(link)); strings.HasSuffix(dir, "-enabled") { // Debian's layout. Without the link, a site is disabled.
		return fmt.Errorf("%s is a symbolic link, which cannot be stored: replace it with the file that it points to, "+
			"because the service also loads regular files from %s", link, filepath.Base(dir))
	}
	return fmt.Errorf("%s is a symbolic link: replace it with a copy, or leave it out with --exclude", link)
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
