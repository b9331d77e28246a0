package config

import (
	"cmp"
	"fmt"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/nats-io/nats-server/v2/conf"
)

// The parser keeps only the last of several fields with one name, which would drop a denial. To recover the others, the
// configuration is parsed a second time, with a serial number appended to the name of each field of a grant. Only
// denials are ever taken from that second result. repeated.go recovers kv blocks in the same way.

const serialMark = "__repeat"

var (
	grantFields = []string{"kv", "bucket", "keys", "allow", "deny"}

	// tokenSyntax matches an include directive, a comment, a quoted string, a brace or a bare word.
	tokenSyntax = regexp.MustCompile(`(?i:include)[ \t]+("[^"]*"|'[^']*'|[^\s;}]+)|(?:#|//).*|"(?:\\.|[^"\\])*"|'[^']*'|[{}]|(?:://|[^\s,;{}\[\]:=])+`)
)

// overriding is a parsed field together with the earlier fields of the same name in its block.
type overriding struct {
	placed
	earlier []value
}

// numbered is the text of a configuration with its includes expanded and some fields numbered.
type numbered struct {
	files  []source
	text   strings.Builder
	depth  int     // of braces
	places []place // by serial number

	variables []string                          // the names that are referred to
	wanted    func(name string, depth int) bool // selects the names that get a number
}

// recoverOverridden fills in value.overridden for the fields of grants below root, which was parsed from files. It
// reports whether it has found them all.
func recoverOverridden(root value, files []source) (complete bool) {
	var variables []string
	for range 2 { // Numbering a variable's definition breaks its references, so the second attempt spares those names.
		n := numbered{files: files, wanted: func(name string, depth int) bool {
			// At the top, the name may be a variable's.
			return depth > 0 && slices.Contains(grantFields, strings.ToLower(name)) && !slices.Contains(variables, name)
		}}
		n.expand(files[0], 0)
		if all, err := conf.ParseWithChecks(n.text.String()); err == nil {
			attachOverridden(root.raw, n.restore(all))
			return !slices.ContainsFunc(variables, func(name string) bool { return slices.Contains(grantFields, name) })
		}
		variables = n.variables
	}
	return false
}

func (n *numbered) expand(f source, nesting int) {
	done, line := 0, 1
	for _, m := range tokenSyntax.FindAllStringSubmatchIndex(f.text, -1) {
		token := f.text[m[0]:m[1]]
		n.text.WriteString(f.text[done:m[0]])
		done, line = m[1], line+strings.Count(f.text[done:m[1]], "\n")
		switch name := strings.Trim(token, `"'`); {
		case m[2] >= 0:
			path := filepath.Join(filepath.Dir(f.path), strings.Trim(f.text[m[2]:m[3]], `"'`))
			if i := slices.IndexFunc(n.files, func(f source) bool { return f.path == path }); i >= 0 && nesting < len(n.files) {
				n.expand(withoutOuterBraces(n.files[i]), nesting+1)
			}
			token = "\n" + serialMark + ": 0" // A separator may follow, which needs a field before it.
		case token == "{":
			n.depth++
		case token == "}":
			n.depth--
		case token[0] == '$':
			n.variables = append(n.variables, token[1:])
		case n.wanted(name, n.depth):
			token = strings.Replace(token, name, name+serialMark+strconv.Itoa(len(n.places)), 1)
			n.places = append(n.places, place{file: f.path, line: line})
		}
		n.text.WriteString(token)
	}
	n.text.WriteString(f.text[done:])
}

// withoutOuterBraces removes the braces around a file in JSON style.
func withoutOuterBraces(f source) source {
	if end := strings.LastIndexByte(f.text, '}'); end > 0 && strings.HasPrefix(strings.TrimSpace(f.text), "{") {
		f.text = strings.Replace(f.text[:end], "{", "", 1)
	}
	return f
}

// split separates a word from its serial number, which is -1 if it has none.
func (n *numbered) split(word string) (name string, serial int) {
	name, digits, _ := strings.Cut(word, serialMark)
	if serial, err := strconv.Atoi(digits); err == nil && serial >= 0 && serial < len(n.places) {
		return name, serial
	}
	return word, -1
}

// restore returns a copy of a parsed value without serial numbers, in which each numbered field is an overriding.
func (n *numbered) restore(v any) any {
	switch v := v.(type) {
	case placed:
		return n.restore(v.Value())
	case string: // A value can be spelled like a field.
		name, _ := n.split(v)
		return name
	case []any:
		list := make([]any, len(v))
		for i := range v {
			list[i] = n.restore(v[i])
		}
		return list
	case map[string]any:
		return n.restoreBlock(v)
	}
	return v
}

// members returns the fields of a parsed block, ordered by serial number.
func (n *numbered) members(block map[string]any) []value {
	members := value{raw: block}.members()
	serialOf := func(v value) int { _, serial := n.split(v.key); return serial }
	slices.SortFunc(members, func(a, b value) int { return cmp.Compare(serialOf(a), serialOf(b)) })
	return members
}

func (n *numbered) restoreBlock(block map[string]any) map[string]any {
	restored, earlier := make(map[string]any), make(map[string][]value)
	for _, m := range n.members(block) {
		name, serial := n.split(m.key)
		raw := n.restore(m.raw)
		if p, ok := block[m.key].(placed); ok && serial >= 0 {
			restored[name] = overriding{relocated{placed: p, value: raw}, slices.Clip(earlier[name])}
			earlier[name] = append(earlier[name], value{key: name, raw: raw, at: n.places[serial]})
		} else if name != serialMark {
			restored[name] = raw
		}
	}
	return restored
}

// attachOverridden copies the overridden fields from the second parse to the same places in the first.
func attachOverridden(first, second any) {
	second = newValue("", second, place{}).raw
	switch first := newValue("", first, place{}).raw.(type) {
	case []any:
		list, _ := second.([]any)
		for i := range min(len(first), len(list)) {
			attachOverridden(first[i], list[i])
		}
	case map[string]any:
		block, _ := second.(map[string]any)
		for name, field := range first { // order: each is independent
			attachOverridden(field, block[name])
			o, _ := block[name].(overriding)
			if p, ok := field.(placed); ok && len(o.earlier) > 0 {
				first[name] = overriding{p, o.earlier}
			}
		}
	}
}

// warnRepeated reports a field of a grant that overrides others. Strict mode accepts it too, because an upgrade must
// not keep a server from starting.
func (r *reader) warnRepeated(v value) {
	if len(v.overridden) == 0 {
		return
	}
	var places []string
	for _, o := range append(v.overridden, v) {
		places = append(places, fmt.Sprintf("%s:%d", o.at.file, o.at.line))
	}
	p := problem{text: v.key + " is repeated: every denial applies, but only the last one can allow anything; merge those at " + strings.Join(places, ", ")}
	if !slices.Contains(r.warnings, p) { // Several users can share a variable.
		r.warnings = append(r.warnings, p)
	}
}
