package planted

import (
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

// Each fault is planted somewhere, and says what it breaks.
func TestFaultsAreThere(t *testing.T) {
	var source strings.Builder
	err := filepath.WalkDir("..", func(path string, d fs.DirEntry, err error) error {
		if err != nil || d.IsDir() || !strings.HasSuffix(path, ".go") {
			return err
		}
		text, err := os.ReadFile(path)
		source.Write(text)
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	own, err := os.ReadFile("planted.go")
	if err != nil {
		t.Fatal(err)
	}
	constants := strings.Fields(between(string(own), "none Fault = iota\n", "\n\tend\n"))
	if len(constants) != len(All()) {
		t.Fatalf("%d constants and %d faults", len(constants), len(All()))
	}
	for i, f := range All() {
		if !strings.Contains(source.String(), "planted."+constants[i]+".On()") {
			t.Errorf("%s is made nowhere", constants[i])
		}
		if f.String() == "" || f.Breaks() == "" {
			t.Errorf("%s has no name, or does not say what it breaks", constants[i])
		}
	}
}

func between(text, from, to string) string {
	_, text, _ = strings.Cut(text, from)
	text, _, _ = strings.Cut(text, to)
	return text
}
