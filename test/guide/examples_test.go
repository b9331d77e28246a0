package guide

import (
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"
)

// checkoutFile returns the text of a file, given its path from the root of the repository.
func checkoutFile(t *testing.T, path string) string {
	t.Helper()
	text, err := os.ReadFile("../../" + path)
	if err != nil {
		t.Fatal(err)
	}
	return string(text)
}

func TestReadme(t *testing.T) {
	// The binary is built already, so the test runs only the last step of "make run".
	readPage(t, strings.Replace(checkoutFile(t, "README.md"), "\nmake run ", "\ncleat server ", 1), false)
}

// TestExamples runs each example as its section of examples/README.md says.
func TestExamples(t *testing.T) {
	t.Parallel()
	blocks := parse(checkoutFile(t, "examples/README.md"))
	programs, _ := filepath.Glob("../../examples/*/main.*")
	if len(programs) == 0 {
		t.Fatal("no examples were found")
	}
	sections := map[string][]block{} // the command and its output, by example
	for _, path := range programs {
		name := filepath.Base(filepath.Dir(path))
		argument := map[string]string{".mjs": " js", ".py": " python"}[filepath.Ext(path)]
		found := false
		for i, b := range blocks[:len(blocks)-1] {
			if strings.HasPrefix(b.text, "examples/"+name+"/run.sh") && strings.Contains(b.text, argument) {
				sections[name], found = blocks[i:i+2], blocks[i+1].language == "output"
			}
		}
		if !found {
			t.Errorf("examples/README.md has no command and output for %s", path)
		}
	}
	for name, section := range sections {
		t.Run(name, func(t *testing.T) { runExample(t, name, section, false) })
		if !testing.Short() || name == "sessions" || name == "counter" || name == "transaction" {
			t.Run(name+" with defaults", func(t *testing.T) { runExample(t, name, section, true) })
		}
	}
}

func runExample(t *testing.T, name string, section []block, defaults bool) {
	t.Parallel()
	r := newReader(t)
	if defaults {
		r.useBucketDefaults()
	}
	r.write("examples/demo.sh", checkoutFile(t, "examples/demo.sh"))
	syscall.ForkLock.RLock() // A child that inherited an open script would make it busy.
	err := os.CopyFS(filepath.Join(r.dir, "examples", name), os.DirFS("../../examples/"+name))
	syscall.ForkLock.RUnlock()
	if err != nil {
		t.Fatal(err)
	}
	if strings.Contains(section[0].text, " python") {
		r.run(block{text: "node --version && python3 --version"}) // This provides both, or skips the test.
	}
	if name == "express" {
		r.run(block{text: "node --version"})
		frameworks, err := filepath.Abs("../../clients/js-client/node_modules")
		if err == nil {
			err = os.Symlink(frameworks, filepath.Join(r.dir, "examples/node_modules"))
		}
		if err != nil {
			t.Fatal(err)
		}
	}
	for _, b := range section {
		r.follow(b)
	}
}

// quotes reports whether a quote consists of consecutive lines of the source, without their common indentation.
func quotes(quote, source string) bool {
	for line := range strings.Lines(source) {
		indent := line[:len(line)-len(strings.TrimLeft(line, " \t"))]
		indented := "\n"
		for quoted := range strings.Lines(quote) {
			if quoted != "\n" {
				indented += indent
			}
			indented += quoted
		}
		if strings.Contains("\n"+source, indented) {
			return true
		}
	}
	return false
}

func TestQuotes(t *testing.T) {
	const source = "def f():\n  if a:\n    b()\n\n  c()\n"
	for quote, want := range map[string]bool{
		source: true, "if a:\n  b()\n\nc()\n": true, "if a:\nb()\n": false, "if a:\nc()\n": false, "a:\n": false,
	} {
		if quotes(quote, source) != want {
			t.Errorf("%q: got %v", quote, !want)
		}
	}
}

func TestPagesQuoteTheExamples(t *testing.T) {
	checked := 0
	eachFile(t, func(page, text string) {
		for _, m := range fence.FindAllStringSubmatch(text, -1) {
			file, isQuote := strings.CutPrefix(m[2], "from ")
			if !isQuote {
				continue
			}
			checked++
			if !quotes(m[3], checkoutFile(t, file)) {
				t.Errorf("%s quotes lines that %s does not have:\n%s", page, file, m[3])
			}
		}
	}, ".md")
	if checked < 10 {
		t.Errorf("only %d quotes were found", checked)
	}
}
