package main

import (
	"os"
	"os/exec"
	"path"
	"slices"
	"strings"
)

// changedFiles returns the files below dir that differ from the branch main, committed or not.
// It returns none without that branch, as in a source archive.
func changedFiles(dir string) []string {
	var files []string
	for _, args := range []string{
		"diff -z --name-only --no-renames --relative --merge-base main",
		"ls-files -z --others --exclude-standard",
	} {
		cmd := exec.Command("git", strings.Fields(args)...)
		cmd.Dir = dir
		out, err := cmd.Output()
		if err != nil {
			return nil
		}
		files = append(files, strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 })...)
	}
	return files
}

// owners returns the packages that contain the files, also in subdirectories such as testdata.
func owners(files, packages []string) []string {
	var found []string
	for _, file := range files {
		for dir := path.Dir(file); dir != "."; dir = path.Dir(dir) {
			if p := path.Join(module, dir); slices.Contains(packages, p) {
				found = append(found, p)
				break
			}
		}
	}
	slices.Sort(found)
	return slices.Compact(found)
}

const module = "github.com/cleatkv/cleat"

// withChanged makes all tests of the changed files' packages quick.
func (s split) withChanged(files []string, list lister) (split, error) {
	if len(files) == 0 {
		return s, nil
	}
	all, err := list("./...")
	if err != nil {
		return s, err
	}
	changed := owners(files, all)
	s.whole = slices.Concat(s.whole, changed)
	s.sampled = slices.DeleteFunc(slices.Clone(s.sampled), func(p string) bool { return slices.Contains(changed, path.Join(module, p)) })
	return s, nil
}

// localChanges returns the changed files of the checkout. CI runs all tests anyway, and keeps its division of them.
func localChanges() []string {
	if os.Getenv("CI") == "true" {
		return nil
	}
	return changedFiles(".")
}
