package main

import (
	_ "embed"
	"fmt"
	"os"
	"os/exec"
	"slices"
	"strings"
)

//go:embed quick.txt
var quickTable string

// split divides the module's tests into the quick ones and the rest.
type split struct {
	whole, sampled []string // package patterns
	sample         []string // the quick tests of the sampled packages
}

func parseSplit(table string) (s split) {
	for line := range strings.Lines(table) {
		switch words := strings.Fields(line); {
		case len(words) == 0 || strings.HasPrefix(line, "#"):
		case len(words) == 1:
			s.whole = append(s.whole, words[0])
		default:
			s.sampled, s.sample = append(s.sampled, words[0]), append(s.sample, words[1:]...)
		}
	}
	return s
}

// pattern returns the value of -run or -skip that matches exactly the sample.
func (s split) pattern() string {
	return "^" + strings.ReplaceAll(strings.Join(s.sample, "$|^"), "/", "$/^") + "$"
}

// lister expands package patterns to import paths.
type lister func(patterns ...string) ([]string, error)

// commands returns the arguments of each "go test" that a command line needs.
func (s split) commands(args []string, changes func() []string, list lister) ([][]string, error) {
	if len(args) == 0 || args[0] != "-quick" && args[0] != "-rest" {
		return [][]string{args}, nil
	}
	s, err := s.withChanged(changes(), list)
	if err != nil {
		return nil, err
	}
	flags := args[1:]
	sample := func(flag string) [][]string {
		if len(s.sampled) == 0 {
			return nil
		}
		return [][]string{slices.Concat(flags, []string{flag, s.pattern()}, s.sampled)}
	}
	if args[0] == "-quick" {
		return append([][]string{slices.Concat(flags, s.whole)}, sample("-run")...), nil
	}
	others, err := list("./...")
	if err != nil {
		return nil, err
	}
	listed, err := list(slices.Concat(s.whole, s.sampled)...)
	others = slices.DeleteFunc(others, func(p string) bool { return slices.Contains(listed, p) })
	return append(sample("-skip"), slices.Concat(flags, others)), err
}

func listPackages(patterns ...string) ([]string, error) {
	cmd := exec.Command("go", append([]string{"list", "-pgo=off"}, patterns...)...)
	cmd.Stderr = os.Stderr
	out, err := cmd.Output()
	if err != nil {
		return nil, fmt.Errorf("list packages: %w", err)
	}
	return strings.Fields(string(out)), nil
}
