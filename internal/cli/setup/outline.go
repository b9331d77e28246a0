package setup

import (
	"regexp"
	"slices"
	"strings"
)

// An outline locates the fields of a configuration file, so that one can be changed without touching the operator's
// layout and comments. The real parser cannot do that: it has no end positions, and needs the hosts' environment.
// install.sh validates the result with it.

// field is a value in a configuration file. An include directive is a field named "include".
type field struct {
	key        string // "" in a list
	text       string // of a scalar, with its quotes
	start, end int    // of the value
	parent     *field
	children   []*field // of a block or a list
	list       bool
}

// tokenPattern matches a comment, a quoted string, a bracket, a separator or a bare word.
var tokenPattern = regexp.MustCompile(`(?:#|//).*|"(?:\\.|[^"\\])*"|'[^']*'|[{}\[\],;\n]|(?:://|[^\s,;{}\[\]:=])+`)

// outline returns all fields of a file, in order.
func outline(text string) (all []*field) {
	open, key := &field{}, ""
	var scalar *field // the value that ends at the next separator
	for _, at := range tokenPattern.FindAllStringIndex(text, -1) {
		switch token := text[at[0]:at[1]]; {
		case token[0] == '#', strings.HasPrefix(token, "//"), strings.Contains(",;\n", token):
			scalar = nil
		case token == "}", token == "]":
			key, scalar = "", nil
			if open.parent != nil {
				open.end, open = at[1], open.parent
			}
		case token == "{", token == "[":
			f := &field{key: key, start: at[0], end: len(text), parent: open, list: token == "["}
			all, open.children = append(all, f), append(open.children, f)
			open, key, scalar = f, "", nil
		case scalar != nil && strings.Trim(text[scalar.end:at[0]], ":=") == "": // As in host:port.
			scalar.text, scalar.end = text[scalar.start:at[1]], at[1]
		case key == "" && !open.list:
			key, scalar = unquote(token), nil
		default:
			scalar = &field{key: key, text: token, start: at[0], end: at[1], parent: open}
			all, open.children, key = append(all, scalar), append(open.children, scalar), ""
		}
	}
	return all
}

func unquote(s string) string {
	if len(s) >= 2 && (s[0] == '"' || s[0] == '\'') {
		return s[1 : len(s)-1]
	}
	return s
}

// find returns the last field that matches, because that one overrides the others, or nil.
func find(fields []*field, match func(*field) bool) *field {
	for _, f := range slices.Backward(fields) {
		if match(f) {
			return f
		}
	}
	return nil
}

// at reports whether the keys of f's parents and of f end with path.
func (f *field) at(path ...string) bool {
	for _, key := range slices.Backward(path) {
		if f == nil || !strings.EqualFold(f.key, key) {
			return false
		}
		f = f.parent
	}
	return true
}

// child returns the field of a block that has one of the keys, or nil.
func (f *field) child(keys ...string) *field {
	return find(f.children, func(c *field) bool { return slices.Contains(keys, strings.ToLower(c.key)) })
}

// includes reports whether one of the fields includes the file.
func includes(fields []*field, file string) bool {
	return slices.ContainsFunc(fields, func(f *field) bool {
		return f.at("include") && strings.TrimPrefix(unquote(f.text), "./") == file
	})
}

// replace returns text with another value in place of f.
func (f *field) replace(text, value string) string { return text[:f.start] + value + text[f.end:] }

// extend returns text with one more line at the end of the block or list f.
func (f *field) extend(text, indent, line string) string {
	return strings.TrimRight(text[:f.end-1], " \t\r\n") + "\n" + indent + "  " + line + "\n" + indent + text[f.end-1:]
}

// remove returns text without the list element f, and without its line if that becomes empty.
func (f *field) remove(text string) string {
	before, after := text[:f.start], strings.TrimLeft(text[f.end:], " \t,")
	if line := strings.TrimRight(before, " \t"); strings.HasSuffix(line, "\n") && strings.HasPrefix(after, "\n") {
		return line + after[1:]
	}
	return before + after
}
