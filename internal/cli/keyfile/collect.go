package keyfile

import (
	"bytes"
	"cmp"
	"fmt"
	"maps"
	"slices"
)

// document is a part of a file that can be imported on its own: a YAML document, a ConfigMap, or the whole file.
type document struct {
	line     int
	name     string // of a ConfigMap
	entries  []entry
	parents  []entry  // see File.parents
	lists    []string // see File.lists
	problems []Problem
	notes    []string
}

// entry is a key, as it is written in the file, and its value.
type entry struct {
	line        int
	key         string
	value       []byte
	list        string // the outermost list that the key belongs to, which a later document replaces as a whole
	nonstandard bool   // an export has marked the key, so it is neither validated nor renamed
}

// Problem is one reason to refuse a file.
type Problem struct {
	Line   int
	Text   string
	Advice string // how to resolve this kind of problem, or ""

	lenient bool // Options.Lenient resolves it
}

// Refusal lists all problems of a file, in line order.
type Refusal struct{ Problems []Problem }

// Error describes the first problem.
func (r *Refusal) Error() string {
	return errorAt(r.Problems[0].Line, "%s", r.Problems[0].Text).Error()
}

// Details lists the other problems, and then the advice for all of them.
func (r *Refusal) Details() []string {
	var lines, advice []string
	lenient := true
	for _, p := range r.Problems {
		lines, lenient = append(lines, errorAt(p.Line, "%s", p.Text).Error()), lenient && p.lenient
		if p.Advice != "" && !slices.Contains(advice, p.Advice) {
			advice = append(advice, p.Advice)
		}
	}
	if lenient && len(advice) > 1 {
		advice = append(advice, "or resolve all of these at once: --lenient")
	}
	return append(lines[1:], advice...)
}

func (f *File) doc() *document { return f.docs[len(f.docs)-1] }

func (f *File) startDocument(line int, name string) {
	f.docs = append(f.docs, &document{line: line, name: name})
}

func (f *File) add(line int, key string, value []byte) {
	f.doc().entries = append(f.doc().entries, entry{line: line, key: key, value: append([]byte{}, value...), list: f.list})
}

func (f *File) note(line int, format string, args ...any) {
	f.doc().notes = append(f.doc().notes, errorAt(line, format, args...).Error())
}

// refuse records a problem that no flag resolves.
func (f *File) refuse(line int, format string, args ...any) {
	f.doc().problems = append(f.doc().problems, Problem{Line: line, Text: fmt.Sprintf(format, args...)})
}

// ambiguous records a problem that Options.Lenient resolves. With that option, it records only a note.
func (f *File) ambiguous(line int, advice, format string, args ...any) {
	if f.o.Lenient {
		f.note(line, format, args...)
		return
	}
	f.doc().problems = append(f.doc().problems, Problem{line, fmt.Sprintf(format, args...), advice, true})
}

const flattenAdvice = "pass --flatten to store the parts of nested values as dotted keys, or quote them"

// nested records that a value is a mapping or a list. If that needs Options.Flatten, it is one problem per document.
func (f *File) nested(line int, key string) {
	switch {
	case f.o.Flatten:
	case f.o.FlattenNew && f.Format.Nests():
		f.doc().parents = append(f.doc().parents, entry{line: line, key: key})
	case !slices.ContainsFunc(f.doc().problems, func(p Problem) bool { return p.Advice == flattenAdvice }):
		f.ambiguous(line, flattenAdvice, "the value of %s is a mapping or a list", key)
	}
}

// CheckParents returns a *Refusal if the bucket has a key with the name of a value that Options.FlattenNew flattened.
// The author probably meant that key's value, and forgot to quote it.
func (f *File) CheckParents(bucket Keys) error {
	refusal, naming := new(Refusal), newFile(f.Format, f.o) // A scratch file discards the problems of invalid names.
	for _, parent := range f.parents {
		key, valid := naming.storedKey(parent)
		_, explicit := f.Keys[key]
		if _, exists := bucket[key]; valid && exists && !explicit {
			refusal.Problems = append(refusal.Problems, Problem{Line: parent.line, Advice: flattenAdvice,
				Text: fmt.Sprintf("the value of %s is a mapping or a list, but the bucket has a key of that name", key)})
		}
	}
	if len(refusal.Problems) == 0 {
		return nil
	}
	return refusal
}

// collect merges the selected documents into f.Keys. It returns a *Refusal if they have problems.
func (f *File) collect() error {
	all := f.docs
	f.startDocument(0, "") // It receives the problems and notes of the merge.
	selected, overrides, err := f.selectDocuments(all)
	if err != nil {
		return err
	}
	m := merge{File: f, overrides: overrides, origins: map[string]origin{}}
	for _, d := range selected {
		m.addDocument(d)
		f.parents, f.lists = append(f.parents, d.parents...), append(f.lists, d.lists...)
	}
	f.noteDifferences(all, selected)
	refusal := new(Refusal)
	for _, d := range append(selected, f.doc()) {
		refusal.Problems, f.Notes = append(refusal.Problems, d.problems...), append(f.Notes, d.notes...)
	}
	if len(refusal.Problems) > 0 {
		slices.SortStableFunc(refusal.Problems, func(a, b Problem) int { return a.Line - b.Line })
		return refusal
	}
	for _, key := range slices.Sorted(maps.Keys(f.Keys)) {
		if from := m.origins[key].key; Join(f.o.Prefix, from) != key {
			f.Renamed = append(f.Renamed, Renaming{from, key})
		}
	}
	return nil
}

// merge adds documents to a file's keys, in order.
type merge struct {
	*File
	overrides bool // a later document may redefine a key
	origins   map[string]origin
}

// origin is the entry that a key came from.
type origin struct {
	entry
	doc *document
}

func (m *merge) addDocument(d *document) {
	if m.overrides {
		lists := map[string]bool{}
		for _, e := range d.entries {
			lists[cmp.Or(e.list, e.key)] = true
		}
		for key, o := range m.origins { // order: the deletions are independent
			if o.list != "" && lists[o.list] {
				delete(m.origins, key)
				delete(m.Keys, key)
			}
		}
	}
	for _, e := range d.entries {
		key, ok := m.storedKey(e)
		if !ok {
			continue
		}
		switch first, exists := m.origins[key]; {
		case !exists:
		case first.key != e.key:
			m.refuse(e.line, "%q and %q (line %d) would both become the key %s", e.key, first.key, first.line, key)
		case bytes.Equal(first.value, e.value), first.doc != d && m.overrides:
		case first.doc != d && m.Format == ConfigMap:
			m.doc().problems = append(m.doc().problems, Problem{Line: e.line, Advice: m.documentAdvice(),
				Text: fmt.Sprintf("ConfigMaps %s and %s both have the key %s", first.doc.name, d.name, key)})
		case first.doc != d:
			m.ambiguous(e.line, m.documentAdvice()+"; or let later documents override earlier ones: --lenient", "duplicate key %s, first defined on line %d", key, first.line)
		default:
			m.duplicate(e.line, key, first.line)
		}
		m.origins[key], m.Keys[key] = origin{e, d}, e.value
	}
}

func (f *File) duplicate(line int, key string, first int) {
	f.ambiguous(line, "remove the duplicates, or keep the last value of each: --lenient", "duplicate key %s, first defined on line %d", key, first)
}
