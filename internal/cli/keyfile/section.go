package keyfile

import (
	"cmp"
	"fmt"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// A section is the part of a nested file below a prefix. This file reads and replaces a section's part of a shape.

// section returns the node for the keys at or below prefix, or nil. key is that of n. If names with dots spread the
// section over several nodes, as in {db.host: a, db.port: 1}, the result is a new mapping and not a part of the tree.
func (n *node) section(key, prefix string) *node {
	if key == prefix {
		return n
	}
	var parts []*node
	for i, item := range n.Items {
		at := Join(key, n.segment(i))
		if rest, ok := strings.CutPrefix(at, prefix+"."); ok {
			member := *item
			name, kept := strings.CutPrefix(item.Name, strings.TrimSuffix(n.segment(i), rest))
			if !kept {
				name = rest
			}
			member.Name, member.Key, member.PlainName = name, rest, false
			parts = append(parts, &node{Kind: kindMapping, Items: []*node{&member}})
		} else if strings.HasPrefix(prefix+".", at+".") {
			if part := item.section(at, prefix); part != nil {
				parts = append(parts, part)
			}
		}
	}
	switch len(parts) {
	case 0:
		return nil
	case 1:
		return parts[0]
	}
	joined := &node{Kind: kindMapping}
	for _, part := range parts {
		for i, item := range part.Items {
			member := *item
			member.Name = cmp.Or(item.Name, part.segment(i))
			joined.Items = append(joined.Items, &member)
		}
	}
	return joined
}

func (n *node) contains(other *node) bool {
	return n == other || slices.ContainsFunc(n.Items, func(item *node) bool { return item.contains(other) })
}

// SectionOf returns the shape that the section at prefix would have as a file of its own, or nil if the given shape has
// no mapping or list there.
func SectionOf(shapeKey string, value []byte, prefix string) []byte {
	if PrefixOf(shapeKey) == prefix {
		return value
	}
	s, err := parseShape(value)
	if err != nil {
		return nil
	}
	n := s.section(PrefixOf(shapeKey), prefix)
	if n == nil || !n.isContainer() {
		return nil
	}
	return encodeShape(n, s.marksOn(Join(prefix, ">")))
}

// WithSection is the reverse of SectionOf. It returns the enclosing shape with the section at prefix replaced.
func WithSection(shapeKey string, value []byte, prefix string, section []byte) ([]byte, error) {
	s, err := parseShape(value)
	if err != nil {
		return nil, fmt.Errorf("key %s %w", shapeKey, err)
	}
	part, err := parseShape(section)
	if err != nil {
		return nil, fmt.Errorf("the section %s %w", prefix, err)
	}
	n := s.section(PrefixOf(shapeKey), prefix)
	if !s.contains(n) {
		return nil, fmt.Errorf("%s is not one mapping or list of the file that %s describes", prefix, shapeKey)
	}
	n.Kind, n.Quote, n.Items = part.Kind, "", part.Items
	return encodeShape(&s.node, s.marksBeyond(Join(prefix, ">"))), nil
}

// PlaceShape returns the keys of a nested file at prefix, with its shape stored where the bucket's shapes require it. If
// the file is a section of another, the enclosing shape takes the place of its own. A shape below prefix would override
// the file's, so it is updated too, unless it also describes other keys.
func (keys Keys) PlaceShape(prefix string, shapes Keys) (placed Keys, err error) {
	own, scope := Join(prefix, ShapeKey), Join(prefix, ">")
	placed = maps.Clone(keys)
	for key, value := range shapes { // order: into a map
		if key == own || !subject.Match(scope, key) {
			continue
		}
		foreign := slices.ContainsFunc(Keys{key: value}.Named(scope), func(named string) bool { return keys[named] == nil })
		if section := SectionOf(own, keys[own], PrefixOf(key)); section != nil && !foreign {
			placed[key] = section
		}
	}
	if enclosing := shapes.Covering(scope); enclosing != "" && enclosing != own {
		delete(placed, own)
		placed[enclosing], err = WithSection(enclosing, shapes[enclosing], prefix, keys[own])
	}
	return placed, err
}

// RestoreShape returns the value of a shape key after a rollback of the keys of a filter: now, with the parts that the
// filter selects as they were then. Either value is nil if the key did not exist.
func RestoreShape(shapeKey string, now, then []byte, filter string) ([]byte, error) {
	if now == nil {
		if (Keys{shapeKey: then}).Covering(filter) != "" && then != nil {
			return nil, fmt.Errorf("the shape %s no longer exists", shapeKey)
		}
		return nil, nil
	}
	is, err := parseShape(now)
	if err != nil {
		return nil, fmt.Errorf("key %s %w", shapeKey, err)
	}
	was := &storedShape{node: node{Kind: is.Kind}}
	if then != nil {
		if was, err = parseShape(then); err != nil {
			return nil, fmt.Errorf("the earlier value of key %s %w", shapeKey, err)
		}
	}
	root, err := restore(PrefixOf(shapeKey), &is.node, &was.node, filter)
	if err != nil {
		return nil, err
	}
	return encodeShape(root, is.marksBeyond(filter)), nil
}

// restore is RestoreShape for the node at key. Nil stands for a node that does not exist.
func restore(key string, now, then *node, filter string) (*node, error) {
	below := Join(key, ">")
	selected := func(n *node) bool {
		switch {
		case n == nil:
			return true
		case n.Kind == kindNull:
			return subject.Match(filter, key) || subject.Subset(below, filter)
		case n.isContainer():
			return subject.Subset(below, filter)
		}
		return subject.Match(filter, key)
	}
	touched := func(n *node) bool {
		return n != nil && (selected(n) || n.isContainer() && subject.Overlap(below, filter))
	}
	switch {
	case selected(now) && selected(then):
		return then, nil
	case !touched(now) && !touched(then):
		return now, nil
	case now != nil && then != nil && now.Kind != then.Kind:
		return nil, fmt.Errorf("%s was of the type %s, and is now of the type %s", cmp.Or(key, "the file"), then.Kind, now.Kind)
	}
	merged := *cmp.Or(now, then)
	merged.Items = nil
	for i, v := range pairItems(cmp.Or(now, new(node)), cmp.Or(then, new(node))) {
		item, err := restore(Join(key, v.segment), v.now, v.then, filter)
		if err != nil {
			return nil, err
		}
		if item == nil {
			continue
		}
		if merged.Kind == kindList && len(merged.Items) < i {
			return nil, fmt.Errorf("the list %s would have a gap", cmp.Or(key, ">"))
		}
		merged.Items = append(merged.Items, item)
	}
	// A container that exists at only one of the moments comes and goes with its items.
	if len(merged.Items) == 0 && (now == nil || then == nil && len(now.Items) > 0) {
		return nil, nil
	}
	return &merged, nil
}

// versions is an item of a container at two moments.
type versions struct {
	segment   string
	now, then *node
}

// pairItems lists the items of two containers in today's order. A removed item follows its former predecessor.
func pairItems(now, then *node) []versions {
	current := make([]versions, len(now.Items))
	positions := map[string]int{}
	for i, item := range now.Items {
		current[i] = versions{segment: now.segment(i), now: item}
		positions[now.segment(i)] = i
	}
	removedAfter, previous := map[int][]versions{}, -1
	for i, item := range then.Items {
		if at, ok := positions[then.segment(i)]; ok {
			current[at].then, previous = item, at
		} else {
			removedAfter[previous] = append(removedAfter[previous], versions{segment: then.segment(i), then: item})
		}
	}
	all := removedAfter[-1]
	for i, v := range current {
		all = append(append(all, v), removedAfter[i]...)
	}
	return all
}
