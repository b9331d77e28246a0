package setup

import (
	"os/exec"
	"path"
	"path/filepath"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/cli"
)

// protectSecrets writes the .gitignore, which directories from before version 0.7 lack. If git tracks secrets already,
// it only warns: the file would not remove them, and would keep new ones from a team that commits them encrypted.
func (g *generator) protectSecrets(dir string) {
	rules := g.render("gitignore", Host{})
	tracked := slices.DeleteFunc(trackedFiles(g.root), func(name string) bool { return !isSecret(string(rules), name) })
	if len(tracked) == 0 {
		g.derive(ignoreFile, public, rules)
		return
	}
	example := tracked[max(slices.Index(tracked, authorityKeyFile), 0)]
	var missing string
	if _, exists := g.read(ignoreFile); !exists {
		missing = ", so no " + ignoreFile + " was written"
	}
	g.warn(`git tracks %s, such as %s%s. Unless they are encrypted, see "Share prod/ with a team" in production.md`,
		cli.Plural(len(tracked), "secret file"), filepath.Join(dir, example), missing)
}

// trackedFiles returns the files below dir that are in git's index. Without git or a repository, there are none.
func trackedFiles(dir string) []string {
	out, _ := exec.Command("git", "-C", dir, "ls-files", "-z").Output()
	return strings.FieldsFunc(string(out), func(r rune) bool { return r == 0 })
}

// isSecret reports whether the first paragraph of the generated .gitignore matches a file.
func isSecret(rules, name string) bool {
	secrets, _, _ := strings.Cut(rules, "\n\n")
	top, _, _ := strings.Cut(name, "/")
	return slices.ContainsFunc(strings.Split(secrets, "\n"), func(rule string) bool {
		if strings.HasPrefix(rule, "/") {
			return strings.Trim(rule, "/") == top
		}
		matched, _ := path.Match(rule, path.Base(name)) // A comment matches nothing.
		return matched
	})
}
