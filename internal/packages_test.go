package internal_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

// The list says which files of stream are replicated, and so need a cluster format for a change.
func TestEveryFileOfStreamIsClassified(t *testing.T) {
	page, err := os.ReadFile("../docs/dev/packages.md")
	if err != nil {
		t.Fatal(err)
	}
	_, section, _ := strings.Cut(string(page), "## The files of stream")
	section, _, _ = strings.Cut(section, "\n## ")
	var listed []string
	for _, m := range regexp.MustCompile("`(\\w+\\.go)`").FindAllStringSubmatch(section, -1) {
		listed = append(listed, m[1])
		if _, err := os.Stat(filepath.Join("stream", m[1])); err != nil {
			t.Errorf("packages.md lists a file that does not exist: %v", err)
		}
	}
	files, _ := filepath.Glob("stream/*.go")
	for _, file := range files {
		if !strings.HasSuffix(file, "_test.go") && !slices.Contains(listed, filepath.Base(file)) {
			t.Errorf("packages.md does not list %s", file)
		}
	}
}
