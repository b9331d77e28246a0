package archive

import (
	"context"
	"errors"
	"fmt"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"
)

// Ignored returns the sorted files of the tree that git ignores. It runs git, but only inside a repository.
func (s Source) Ignored(ctx context.Context) (names []string, _ error) {
	roots := s.repositories
	if inRepository(s.dir) {
		roots = append(slices.Clone(roots), ".")
	}
	for _, root := range roots {
		// A repository's configuration can name a file system monitor, which git would run.
		cmd := exec.CommandContext(ctx, "git", "-c", "core.fsmonitor=", "ls-files", "-z", "--others", "--ignored", "--exclude-standard")
		cmd.Dir = filepath.Join(s.dir, root)
		out, err := cmd.Output()
		if exit, ok := errors.AsType[*exec.ExitError](err); ok {
			reason, _, _ := strings.Cut(string(exit.Stderr), "\n")
			return nil, fmt.Errorf("git: %w: %s", err, reason)
		} else if err != nil {
			return nil, err
		}
		for listed := range strings.SplitSeq(string(out), "\x00") {
			name := path.Join(root, listed)
			if e, stored := s.Tree[name]; stored && e.Kind != Directory {
				names = append(names, name)
			}
		}
	}
	slices.Sort(names)
	return slices.Compact(names), nil
}

// inRepository reports whether dir or one of its ancestors has a .git.
func inRepository(dir string) bool {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, err = filepath.EvalSymlinks(dir)
	}
	for child := ""; err == nil && dir != child; dir, child = filepath.Dir(dir), dir {
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
			return true
		}
	}
	return false
}
