package archive

import (
	"errors"
	"path"
	"slices"
	"strings"
)

// Pattern selects entries as a line of .gitignore does, except that it cannot be negated.
type Pattern struct {
	elements []string // from the root; ** stands for any number of them
	dirsOnly bool
}

// ParsePattern reads a pattern. One without a slash, except at its end, matches at any depth.
func ParsePattern(text string) (Pattern, error) {
	rest, dirsOnly := strings.CutSuffix(text, "/")
	if !strings.Contains(rest, "/") {
		rest = "**/" + rest
	}
	rest = strings.ReplaceAll(strings.TrimPrefix(strings.TrimPrefix(rest, "./"), "/"), "[!", "[^")
	p := Pattern{strings.Split(rest, "/"), dirsOnly}
	invalid := func(element string) bool {
		_, err := path.Match(element, "")
		return err != nil || element == "" || element == "." || element == ".."
	}
	if strings.HasPrefix(text, "!") || slices.ContainsFunc(p.elements, invalid) {
		return p, errors.New("use a name or a path inside the directory, such as .env, '*.key' or tls/private")
	}
	return p, nil
}

func (p Pattern) matches(name string, dir bool) bool {
	return (dir || !p.dirsOnly) && matchElements(p.elements, strings.Split(name, "/"))
}

func matchElements(pattern, name []string) bool {
	switch {
	case len(pattern) == 0 || len(name) == 0:
		return len(pattern) == len(name)
	case pattern[0] == "**":
		return len(pattern) == 1 || matchElements(pattern[1:], name) || matchElements(pattern, name[1:])
	}
	matched, _ := path.Match(pattern[0], name[0]) // ParsePattern has validated it.
	return matched && matchElements(pattern[1:], name[1:])
}
