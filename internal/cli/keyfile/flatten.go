package keyfile

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/kv"
)

// addTree adds the values of a document to the file, and with Options.Nested its shape.
func (f *File) addTree(root *node) {
	f.addItems("", root, 0)
	if f.o.Nested {
		f.root = root
		f.add(root.line, ShapeKey, encodeShape(root, nil))
	}
}

// addItems adds the values in a mapping or a list. prefix is empty or ends with a dot.
func (f *File) addItems(prefix string, n *node, depth int) {
	if f.o.Nested && n.Kind == kindMapping {
		f.chooseKeys(strings.TrimSuffix(prefix, "."), n)
	}
	for i, item := range n.Items {
		switch key := prefix + n.segment(i); {
		case f.o.Nested && depth >= depthMax:
			f.refuse(item.line, "the file is nested too deeply")
		case item.isContainer():
			f.addContainer(key, item, depth+1)
		default:
			f.addScalar(key, item)
		}
	}
}

func (f *File) addContainer(key string, n *node, depth int) {
	if f.o.Nested || f.Format != TOML || n.Kind == kindList { // TOML itself defines a table as dotted keys.
		f.nested(n.line, key)
	}
	if len(n.Items) == 0 && !f.o.Nested {
		f.note(n.line, "%s is an empty mapping or list, so it has no keys", key)
	}
	outer := f.list
	if n.Kind == kindList {
		f.doc().lists = append(f.doc().lists, key)
		f.list = cmp.Or(outer, key)
	}
	f.addItems(key+".", n, depth)
	f.list = outer
}

// commentAsValue matches a line such as "color: #ff0000", whose comment may have been meant as the value.
var commentAsValue = regexp.MustCompile(`^[^#]*[:-][ \t]+#[^\s#]`)

func (f *File) addScalar(key string, n *node) {
	switch {
	case f.o.Nested: // The shape preserves nulls and blanks.
	case n.Kind == kindNull:
		f.note(n.line, "%s is null, so it has no key", key)
	case n.Kind == kindBlank && n.line <= len(f.source) && commentAsValue.MatchString(f.source[n.line-1]):
		f.ambiguous(n.line, "quote a value that starts with #, or store empty values: --lenient", "%s has no value, only a comment", key)
	case n.Kind == kindBlank:
		f.note(n.line, "%s is blank, so its value is empty", key)
	}
	if n.Kind != kindNull {
		f.add(n.line, key, []byte(n.text))
		f.doc().entries[len(f.doc().entries)-1].nonstandard = n.nonstandard && Storable(key)
	}
}

// chooseKeys gives a unique Key to each member of a mapping whose name cannot be part of a key. That needs no consent,
// because the shape keeps the name.
func (f *File) chooseKeys(parent string, mapping *node) {
	taken := map[string]bool{}
	for _, item := range mapping.Items {
		taken[item.Name] = true
	}
	var kept []*node
	for _, item := range mapping.Items {
		key := item.Name
		if f.o.SlashesToDots {
			key = joinTokens(strings.ReplaceAll(key, "/", "."))
		}
		if !kv.ValidKey(key) && f.o.InvalidKeys == Skip {
			f.Skipped = append(f.Skipped, Join(parent, item.Name))
			continue
		}
		if key = withoutReserved(rename(key)); key != item.Name {
			item.Key = key
			for i := 2; taken[item.Key]; i++ {
				item.Key = fmt.Sprint(key, "_", i)
			}
			taken[item.Key] = true
			f.Renamed = append(f.Renamed, Renaming{Join(parent, item.Name), Join(f.o.Prefix, Join(parent, item.Key))})
		}
		kept = append(kept, item)
	}
	mapping.Items = kept
}

// withoutReserved renames the tokens that mark a shape or the state of a lock.
func withoutReserved(key string) string {
	tokens := strings.Split(key, ".")
	for i, token := range tokens {
		if token == ShapeKey || token == "_cleat" {
			tokens[i] += "_"
		}
	}
	return strings.Join(tokens, ".")
}

// IsNested reports whether a file has mappings or lists, which a flat export never has.
func IsNested(data []byte, format Format) bool {
	f, err := Read(data, Options{Format: format, Nested: true, Lenient: true, Document: 1})
	return err == nil && (f.root.Kind == kindList || slices.ContainsFunc(f.root.Items, func(n *node) bool {
		return n.isContainer() && (len(n.Items) == 0 || n.Items[0].Name != base64Field || n.Items[0].Kind == kindBoolean)
	}))
}
