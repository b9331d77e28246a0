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

// locationVariables select a repository. git sets some of them for its hooks, relative to the hook's working directory,
// and they would apply to every directory in which git is run here.
var locationVariables = []string{"GIT_DIR", "GIT_WORK_TREE", "GIT_IMPLICIT_WORK_TREE", "GIT_COMMON_DIR", "GIT_INDEX_FILE", "GIT_PREFIX",
	"GIT_OBJECT_DIRECTORY", "GIT_ALTERNATE_OBJECT_DIRECTORIES", "GIT_QUARANTINE_PATH", "GIT_CEILING_DIRECTORIES"}

// anyName is a file name that only a pattern for a whole directory matches.
const anyName = "cleat0any0name"

// Ignored returns the sorted files of the tree that git ignores. whole is set if it ignores the directory as such, as it
// does build output; that says nothing about a single file. Ignored runs git, but only inside a repository.
func (s Source) Ignored(ctx context.Context) (names []string, whole bool, _ error) {
	own := slices.DeleteFunc(os.Environ(), func(entry string) bool {
		name, _, _ := strings.Cut(entry, "=")
		return slices.Contains(locationVariables, name)
	})
	environments := map[string][]string{} // by the directory in which git runs
	for _, root := range s.repositories {
		environments[root] = own
	}
	if inRepository(s.dir) {
		environments["."] = own
	} else if location := detachedRepository(ctx, s.dir); location != nil {
		environments["."] = slices.Concat(own, location)
	}
	listed := map[string]bool{}
	for root, env := range environments { // order: into a map
		out, err := git(ctx, filepath.Join(s.dir, root), env, "ls-files", "-z", "--others", "--ignored", "--exclude-standard")
		if err != nil {
			return nil, false, err
		}
		for name := range strings.FieldsFuncSeq(out, func(r rune) bool { return r == 0 }) {
			listed[path.Join(root, name)] = true
		}
	}
	for _, name := range s.Tree.Names() {
		for at := name; s.Tree[name].Kind != Directory && at != "."; at = path.Dir(at) { // An ignored repository is listed as a whole.
			if listed[at] {
				names = append(names, name)
				break
			}
		}
	}
	if env := environments["."]; env != nil && len(names) > 0 && len(names) == s.Tree.Files() {
		_, err := git(ctx, s.dir, env, "check-ignore", "--quiet", "--no-index", anyName)
		whole = err == nil
	}
	return names, whole, nil
}

func git(ctx context.Context, dir string, env []string, args ...string) (string, error) {
	// A repository's configuration can name a file system monitor, which git would run.
	cmd := exec.CommandContext(ctx, "git", append([]string{"-c", "core.fsmonitor="}, args...)...)
	cmd.Dir, cmd.Env = dir, env
	out, err := cmd.Output()
	if exit, ok := errors.AsType[*exec.ExitError](err); ok {
		reason, _, _ := strings.Cut(string(exit.Stderr), "\n")
		return "", fmt.Errorf("git: %w: %s", err, reason)
	}
	return string(out), err
}

// detachedRepository returns the variables that select the environment's repository from any directory, if dir is in its
// work tree. A hook that deploys from a bare repository has such a work tree, which has no .git.
func detachedRepository(ctx context.Context, dir string) []string {
	if os.Getenv("GIT_DIR") == "" {
		return nil
	}
	out, err := git(ctx, "", os.Environ(), "rev-parse", "--absolute-git-dir", "--show-toplevel")
	if err != nil { // It has no work tree.
		return nil
	}
	gitDir, top, _ := strings.Cut(strings.TrimSuffix(out, "\n"), "\n")
	if rest, err := filepath.Rel(top, resolve(dir)); err != nil || !filepath.IsLocal(rest) {
		return nil
	}
	return []string{"GIT_DIR=" + gitDir, "GIT_WORK_TREE=" + top}
}

// resolve returns an absolute path without symbolic links, or "".
func resolve(dir string) string {
	dir, err := filepath.Abs(dir)
	if err == nil {
		dir, _ = filepath.EvalSymlinks(dir)
	}
	return dir
}

// inRepository reports whether dir or one of its ancestors has a .git.
func inRepository(dir string) bool {
	for dir, child := resolve(dir), ""; dir != child; dir, child = filepath.Dir(dir), dir {
		if _, err := os.Lstat(filepath.Join(dir, ".git")); err == nil {
			return true
		}
	}
	return false
}
