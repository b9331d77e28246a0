package main

import (
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
)

func TestPartsComplementEachOther(t *testing.T) {
	s := parseSplit("# A comment\n./a\n\n./b TestX TestY/z\n")
	list := func(patterns ...string) ([]string, error) {
		if patterns[0] == "./..." {
			return []string{"./a", "./b", "./c"}, nil
		}
		return patterns, nil
	}
	for args, want := range map[string]string{
		"-quick -short": "[[-short ./a] [-short -run ^TestX$|^TestY$/^z$ ./b]]",
		"-rest -short":  "[[-short -skip ^TestX$|^TestY$/^z$ ./b] [-short ./c]]",
		"-short ./c":    "[[-short ./c]]",
	} {
		if got, err := s.commands(strings.Fields(args), func() []string { return nil }, list); err != nil || fmt.Sprint(got) != want {
			t.Errorf("%s runs %v (%v), want %s", args, got, err, want)
		}
	}
}

// A renamed test would silently leave the sample.
func TestSampledTestsExist(t *testing.T) {
	for line := range strings.Lines(quickTable) {
		s := parseSplit(line)
		for _, name := range s.sample {
			dir := filepath.Join("../..", s.sampled[0])
			files, _ := filepath.Glob(filepath.Join(dir, "*_test.go"))
			top, script, isScript := strings.Cut(name, "/")
			_, err := os.Stat(filepath.Join(dir, "testdata", "script", script+".txtar"))
			if isScript && err != nil || !slices.ContainsFunc(files, func(file string) bool {
				source, _ := os.ReadFile(file)
				return strings.Contains(string(source), "func "+top+"(")
			}) {
				t.Errorf("%s has no test %s", s.sampled[0], name)
			}
		}
	}
}
