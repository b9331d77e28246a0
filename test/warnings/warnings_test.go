package warnings

import (
	"flag"
	"io/fs"
	"maps"
	"os"
	"path"
	"slices"
	"strings"
	"testing"
)

var update = flag.Bool("update", false, `rewrite warnings.tsv: drop the rows of removed warnings, and add new ones with the class "?"`)

const table = "warnings.tsv"

const head = `# The warnings of the tool, the configuration loader and the console, model-labelled. doc.go says how to update the table.
# The findings of "cleat cluster check" are not listed, because its exit code reports them.
#
# harmless  nothing is lost, leaked or wrong after it, or the command then fails or asks; also code that only passes one on
# kept      it has a consequence, and the last column says why that is neither corrected nor refused
#
# class	directory	text, or function and code	reason
`

var sources = []string{"cmd/cleat", "internal/cli", "internal/config", "internal/node/grants.go", "internal/monitor/console/web/src"}

var scanners = map[string]func(string) ([]string, error){".go": scanGo, ".tmpl": scanScript, ".ts": scanConsole, ".tsx": scanConsole}

type label struct{ class, reason string }

// findWarnings returns the directory and the key of each warning, separated by a tab.
func findWarnings(t *testing.T) map[string]bool {
	found, root := map[string]bool{}, os.DirFS("../..")
	for _, top := range sources {
		err := fs.WalkDir(root, top, func(name string, _ fs.DirEntry, err error) error {
			scan := scanners[path.Ext(name)]
			isTest := strings.HasSuffix(name, "_test.go") || strings.Contains(name, ".test.")
			if err != nil || scan == nil || isTest {
				return err
			}
			text, err := fs.ReadFile(root, name)
			if err != nil {
				return err
			}
			keys, err := scan(string(text))
			for _, key := range keys {
				found[path.Dir(name)+"\t"+key] = true
			}
			return err
		})
		if err != nil {
			t.Fatal(err)
		}
	}
	return found
}

func readTable(t *testing.T) map[string]label {
	text, err := os.ReadFile(table)
	if err != nil {
		t.Fatal(err)
	}
	labels := map[string]label{}
	for line := range strings.Lines(string(text)) {
		if !strings.HasPrefix(line, "#") {
			cells := append(strings.Split(strings.TrimSpace(line), "\t"), "", "", "")
			labels[cells[1]+"\t"+cells[2]] = label{cells[0], cells[3]}
		}
	}
	return labels
}

func writeTable(t *testing.T, found map[string]bool, labels map[string]label) {
	rows := []string{strings.TrimSpace(head)}
	for _, warning := range slices.Sorted(maps.Keys(found)) {
		l, known := labels[warning]
		if !known {
			l.class = "?"
		}
		rows = append(rows, strings.TrimSpace(l.class+"\t"+warning+"\t"+l.reason))
	}
	if err := os.WriteFile(table, []byte(strings.Join(rows, "\n")+"\n"), 0o644); err != nil {
		t.Fatal(err)
	}
}

func TestEveryWarningIsClassified(t *testing.T) {
	found := findWarnings(t)
	if *update {
		writeTable(t, found, readTable(t))
	}
	labels := readTable(t)
	for _, warning := range slices.Sorted(maps.Keys(found)) {
		if l := labels[warning]; l.class != "harmless" && (l.class != "kept" || l.reason == "") {
			t.Errorf("needs the class harmless, or kept with a reason: %s", warning)
		}
	}
	for _, warning := range slices.Sorted(maps.Keys(labels)) {
		if !found[warning] {
			t.Errorf("is listed, but no longer exists: %s", warning)
		}
	}
	if t.Failed() {
		t.Log("run go test ./test/warnings -update, and classify the rows with a ? in test/warnings/" + table)
	}
}

func TestScannersFindEveryForm(t *testing.T) {
	const function = "package p\nfunc f() {\n%s\n}"
	for _, c := range []struct{ ext, code, want string }{
		{".go", `note("warning: key " + k + " is gone")`, "key is gone"},
		{".go", `fmt.Fprintf(w, "cleat: warning: lost %d keys\n", n)`, "lost %d keys"},
		{".go", `note("warning: " + err.Error())`, `f: note("warning: " + err.Error())`},
		{".go", `if x { c.Warn(fmt.Sprintf("warning: it is late", n)) }`, "it is late"},
		{".go", `c.Warnings = append(c.Warnings, "no effect")`, "no effect"},
		{".go", `_ = fields{"mqtt": l.ignore("not supported")}`, "mqtt: not supported"},
		{".go", "}\nfunc sizeWarnings() string { return \"too large\"", "too large"},
		{".go", `note("all is well")`, ""},
		{".tmpl", `say "warning: kept the file"`, "kept the file"},
		{".tsx", `{a && <p class="meanwhile">It ends.</p>}`, `class="meanwhile">It ends.</p>}`},
		{".ts", `notes.push(note("warning", "It ends."));`, `note("warning", "It ends."));`},
		{".ts", "function temporary() {\n  return `It stays`;\n}\nconst warnings = [temporary()];", "It stays"},
		{".ts", "function ttlWarning() {\n  return `It will end`;\n}", "It will end"},
	} {
		code := c.code
		if c.ext == ".go" {
			code = strings.Replace(function, "%s", code, 1)
		}
		if keys, err := scanners[c.ext](code); err != nil || strings.Join(keys, "|") != c.want {
			t.Errorf("%s: got %q, %v", c.code, keys, err)
		}
	}
}
