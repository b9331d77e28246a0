package suites

import (
	"go/build"
	"io/fs"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"
)

const root = "../.."

// suite is the arguments of one go test command.
type suite []string

// ci is what "make test-all" and "make cores" run between them.
var ci = suite{"./...", "-short", "-tags", "invariants"}

type test struct {
	dir, file, name string
	long            bool
}

func (s suite) flag(name string) string {
	if i := slices.Index(s, name); i >= 0 {
		return s[i+1]
	}
	return ""
}

func (s suite) runs(t test) bool {
	if t.long && slices.Contains(s, "-short") || !slices.ContainsFunc(s, func(pattern string) bool {
		parent, recursive := strings.CutSuffix(pattern, "...")
		return pattern == t.dir || recursive && strings.HasPrefix(t.dir+"/", parent)
	}) {
		return false
	}
	if top, _, _ := strings.Cut(s.flag("-run"), "/"); !regexp.MustCompile(top).MatchString(t.name) {
		return false
	}
	linux := build.Default
	linux.GOOS, linux.GOARCH, linux.BuildTags = "linux", "amd64", strings.Split(s.flag("-tags"), ",")
	built, _ := linux.MatchFile(filepath.Join(root, t.dir), t.file)
	return built
}

var testFunction = regexp.MustCompile(`(?m)^func (Test\w+)\(\w+ \*testing\.T\) \{(?:.*\}$|(?s:.*?)^\})`)

func allTests(t *testing.T) (tests []test) {
	err := fs.WalkDir(os.DirFS(root), ".", func(path string, d fs.DirEntry, err error) error {
		if err == nil && d.IsDir() && slices.Contains([]string{".git", "bin", "node_modules", "testdata"}, d.Name()) {
			return fs.SkipDir
		}
		if err != nil || !strings.HasSuffix(path, "_test.go") {
			return err
		}
		source, err := os.ReadFile(filepath.Join(root, path))
		for _, m := range testFunction.FindAllStringSubmatch(string(source), -1) {
			tests = append(tests, test{"./" + filepath.Dir(path), d.Name(), m[1], strings.Contains(m[0], "effort.Long(")})
		}
		return err
	})
	if err != nil {
		t.Fatal(err)
	}
	return tests
}

func TestEveryTestRuns(t *testing.T) {
	table, err := os.ReadFile("suites.txt")
	if err != nil {
		t.Fatal(err)
	}
	tests, suites := allTests(t), []suite{ci}
	for line := range strings.Lines(string(table)) {
		if strings.HasPrefix(line, "#") {
			continue
		}
		columns := strings.Split(line, " | ")
		if len(columns) != 3 {
			t.Fatalf("want three columns: %s", line)
		}
		s := suite(strings.Fields(columns[1]))
		suites = append(suites, s)
		if s.flag("-bench") == "" && !slices.ContainsFunc(tests, s.runs) {
			t.Errorf("the suite %s runs no test", strings.TrimSpace(columns[0]))
		}
	}
	for _, test := range tests {
		if !slices.ContainsFunc(suites, func(s suite) bool { return s.runs(test) }) {
			t.Errorf("%s in %s/%s runs neither in CI nor nightly; add it to test/suites/suites.txt", test.name, test.dir, test.file)
		}
	}
}
