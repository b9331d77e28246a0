package keyfile

import (
	"bytes"
	"maps"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// Leftovers are the keys of a bucket that an import neither writes nor deletes. Most are harmless, as when a file sets
// only some members of a mapping. This file finds those that would damage the imported file, and keeps the types of the
// others.

// Stale are leftovers that an application would read as a part of a list or a value of the file.
type Stale struct {
	Keys   []string // sorted
	Filter string   // the narrowest that matches these keys and the lists that they are in
}

func (s *Stale) add(key, filter string) {
	s.Keys, s.Filter = append(s.Keys, key), Widen(s.Filter, filter)
}

// Widen returns a narrow filter that matches the keys of both filters. The first may be "".
func Widen(a, b string) string {
	switch {
	case a == "" || subject.Subset(a, b):
		return b
	case subject.Subset(b, a):
		return a
	}
	one, other := strings.Split(a, "."), strings.Split(b, ".")
	n := 0
	for n < min(len(one), len(other))-1 && one[n] == other[n] {
		n++
	}
	return Join(strings.Join(one[:n], "."), ">")
}

// StaleElements returns the leftovers that belong to an element of one of a flat file's lists.
func (f *File) StaleElements(leftovers Keys) Stale {
	return f.staleElements(leftovers, func(string) bool { return true })
}

// Damaging returns the leftovers with which the file must not be imported. Elements are stored by position, so an
// element that moves would inherit the members that its predecessor had and that it lacks. A nested file is also damaged
// by the tail of a shortened list, and by a key that contradicts its structure.
//
// existing are the bucket's keys, and shape is the stored shape of the file or nil.
func (f *File) Damaging(leftovers, existing Keys, shape []byte) (stale Stale) {
	changed := map[string]bool{}     // the parents of the keys that the import writes
	for key, value := range f.Keys { // order: into a map
		if old, exists := existing[key]; !IsShapeKey(key) && (!exists || !bytes.Equal(old, value)) {
			for _, parent := range parentsOf(key) {
				changed[parent] = true
			}
		}
	}
	if f.root == nil {
		return f.staleElements(leftovers, func(element string) bool { return changed[element] })
	}
	nodes, stored := map[string]*node{}, map[string]*node{}
	f.root.index(f.o.Prefix, nodes)
	if s, err := parseShape(shape); err == nil {
		s.index(f.o.Prefix, stored)
	}
	for _, key := range slices.Sorted(maps.Keys(leftovers)) {
		conflicts := func(parent string) bool {
			switch n := nodes[parent]; {
			case n == nil:
				return false
			case n.Kind == kindMapping || n.Kind == kindNull:
				return stored[parent] != nil && stored[parent].Kind == kindList
			case n.Kind == kindList:
				return changed[parent] || stored[key] != nil || elementOf(parent, key) == ""
			}
			return true // The file has a value there.
		}
		parents := parentsOf(key)
		if i := slices.IndexFunc(parents, conflicts); i >= 0 && !IsShapeKey(key) {
			stale.add(key, Join(parents[i], ">"))
		} else if n := nodes[key]; n != nil && n.isContainer() {
			stale.add(key, key)
		}
	}
	return stale
}

func (f *File) staleElements(leftovers Keys, counts func(element string) bool) (stale Stale) {
	lists, naming := map[string]bool{}, newFile(f.Format, f.o) // A scratch file discards the problems of invalid names.
	for _, list := range f.lists {
		if key, valid := naming.storedKey(entry{key: list}); valid {
			lists[key] = true
		}
	}
	for _, key := range slices.Sorted(maps.Keys(leftovers)) {
		for _, list := range parentsOf(key) {
			if element := elementOf(list, key); lists[list] && element != "" && counts(element) {
				stale.add(key, Join(list, ">"))
				break
			}
		}
	}
	return stale
}

// parentsOf returns the prefixes of a key that end before a dot, from "" to the longest.
func parentsOf(key string) []string {
	parents := []string{""}
	for i := range len(key) {
		if key[i] == '.' {
			parents = append(parents, key[:i])
		}
	}
	return parents
}

// elementOf returns the element of a list that a key below it belongs to, or "" if no index follows the list's key.
func elementOf(list, key string) string {
	index, _, _ := strings.Cut(strings.TrimPrefix(key[len(list):], "."), ".")
	if _, err := strconv.ParseUint(index, 10, 32); err != nil {
		return ""
	}
	return Join(list, index)
}

// index records n and the nodes below it by their keys.
func (n *node) index(key string, into map[string]*node) {
	into[key] = n
	for i, item := range n.Items {
		item.index(Join(key, n.segment(i)), into)
	}
}

// KeepingTypes returns the keys of a nested file, with a shape that also describes the leftovers as the stored shape
// does. Otherwise their names, order and types would be inferred from then on.
func (f *File) KeepingTypes(leftovers Keys, shape []byte) Keys {
	stored, err := parseShape(shape)
	if err != nil {
		return f.Keys
	}
	keys := maps.Clone(f.Keys)
	keys[Join(f.o.Prefix, ShapeKey)] = encodeShape(mergeLeftovers(f.o.Prefix, f.root, &stored.node, leftovers), nil)
	return keys
}

// mergeLeftovers returns the file's node for a key, with the parts of the stored node that describe leftovers.
func mergeLeftovers(key string, file, stored *node, leftovers Keys) *node {
	switch {
	case stored == nil || !stored.describesAny(key, leftovers):
		return file
	case file == nil || file.Kind == kindNull:
		return stored.only(key, leftovers)
	case file.Kind != kindMapping || stored.Kind != kindMapping:
		return file
	}
	merged := *file
	merged.Items = nil
	for _, v := range pairItems(file, stored) {
		if item := mergeLeftovers(Join(key, v.segment), v.now, v.then, leftovers); item != nil {
			merged.Items = append(merged.Items, item)
		} else if !v.then.hasKeys() { // The file sets only a part of this mapping, so its nulls and empty lists stay too.
			merged.Items = append(merged.Items, v.then)
		}
	}
	return &merged
}

func (n *node) describesAny(key string, keys Keys) bool {
	if _, found := keys[key]; found && !n.isContainer() {
		return true
	}
	for i, item := range n.Items {
		if item.describesAny(Join(key, n.segment(i)), keys) {
			return true
		}
	}
	return false
}

// only returns n without the items whose keys are all gone, because an export would wait for them. Such an item stays in
// the middle of a list, where it holds a position.
func (n *node) only(key string, keys Keys) *node {
	kept := *n
	kept.Items = nil
	for i, item := range slices.Backward(n.Items) {
		switch at := Join(key, n.segment(i)); {
		case item.describesAny(at, keys):
			kept.Items = append(kept.Items, item.only(at, keys))
		case !item.hasKeys(), n.Kind == kindList && len(kept.Items) > 0:
			kept.Items = append(kept.Items, item)
		}
	}
	slices.Reverse(kept.Items)
	return &kept
}
