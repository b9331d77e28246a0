//go:build unix

package archive

import (
	"cmp"
	"fmt"
	"math/rand/v2"
	"os"
	"os/exec"
	"path"
	"path/filepath"
	"strings"
	"testing"
)

// Every accepted pattern selects the same names as it does in a .gitignore.
func TestPatternsAgreeWithGit(t *testing.T) {
	if _, err := exec.LookPath("git"); err != nil {
		t.Skip("SKIPPED: git is missing")
	}
	names := append(strings.Fields(`a z A 1 - ] [ ! ^ \ : * a1 a] 1] [!a] d/a d/1 d/e/a`), "a ", " a", " ")
	patterns := []string{"a[[:digit:]]", "a  ", `a\  `, `\\ `, "d/ ", "a\r", `\[!a]`, "[]a]", "[!]a]", "[a-]", "[-a]", "[z-a]", "[[!]", "d/***/a"}
	for class := range classes {
		patterns = append(patterns, "[[:"+class+":]]", "[![:"+class+":]-]")
	}
	examples := len(patterns)
	pieces := append(strings.Fields(`a z 1 - [ [ ] ] ! ^ \ : * ? d/ [:digit:] [:upper:]`), " ")
	for r := rand.New(rand.NewPCG(1, 1)); len(patterns) < 600; {
		text := ""
		for range 1 + r.IntN(4) {
			text += pieces[r.IntN(len(pieces))]
		}
		patterns = append(patterns, text, "["+text+"]")
	}

	// Each pattern gets a directory, so that one run of git answers for all.
	dir := t.TempDir()
	var questions []byte
	for i, text := range patterns {
		own := filepath.Join(dir, fmt.Sprint(i))
		if err := cmp.Or(os.Mkdir(own, 0o700), os.WriteFile(own+"/.gitignore", []byte(text+"\n"), 0o600)); err != nil {
			t.Fatal(err)
		}
		for _, name := range names {
			questions = fmt.Appendf(questions, "%d/%s\x00", i, name)
		}
	}
	if err := os.WriteFile(dir+"/names", questions, 0o600); err != nil {
		t.Fatal(err)
	}
	ignored := map[string]bool{}
	answers := shell(t, dir, "git init -q; git -c core.ignoreCase=false -c core.excludesFile=/dev/null check-ignore --no-index -z --stdin <names")
	for name := range strings.SplitSeq(string(answers), "\x00") {
		ignored[name] = true
	}

	for i, text := range patterns {
		p, err := ParsePattern(text)
		if err := cmp.Or(err, p.Malformed); err != nil {
			if i < examples {
				t.Errorf("%q: %v", text, err)
			}
			continue
		}
		for _, name := range names {
			excluded := false
			for at := name; at != "."; at = path.Dir(at) {
				excluded = excluded || p.matches(at, at != name)
			}
			if excluded != ignored[fmt.Sprint(i, "/", name)] {
				t.Errorf("%q excludes %q: %t, unlike git", text, name, excluded)
			}
		}
	}
}

func TestMalformedPatternsKeepTheirReleasedMeaning(t *testing.T) {
	for text, name := range map[string]string{" ": " ", "[[:digits:]]": "s]", "[[:digit:]": "d", ".env\n*.key": ".env\na.key"} {
		if p, err := ParsePattern(text); err != nil || p.Malformed == nil || !p.matches(name, false) {
			t.Errorf("%q must match %q, with a warning: %+v, %v", text, name, p, err)
		}
	}
}
