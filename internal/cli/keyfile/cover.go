package keyfile

import (
	"crypto/rand"
	"errors"
	"maps"
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/subject"
)

// This file decides which shape covers a key: the innermost one that describes it. Its keys and filters are full ones.

// PrefixOf returns the prefix of the keys that a shape key describes.
func PrefixOf(shapeKey string) string {
	return strings.TrimSuffix(strings.TrimSuffix(shapeKey, ShapeKey), ".")
}

// stem returns the tokens of a filter before its first wildcard.
func stem(filter string) string {
	tokens := strings.Split(filter, ".")
	if i := slices.IndexFunc(tokens, subject.HasWildcard); i >= 0 {
		tokens = tokens[:i]
	}
	return strings.Join(tokens, ".")
}

// ShapeKeysOf returns the keys of the shapes that could cover all keys of a filter, innermost first.
func ShapeKeysOf(filter string) (keys []string) {
	prefix := ""
	for token := range strings.SplitSeq(filter, ".") {
		keys = append(keys, Join(prefix, ShapeKey))
		if subject.HasWildcard(token) {
			break
		}
		prefix = Join(prefix, token)
	}
	slices.Reverse(keys)
	return keys
}

// ShapeKeysAbove is ShapeKeysOf without the keys that a read of the filter returns anyway.
func ShapeKeysAbove(filter string) []string {
	return slices.DeleteFunc(ShapeKeysOf(filter), func(key string) bool { return subject.Match(filter, key) })
}

// Shapes returns the keys that are named like shapes.
func (keys Keys) Shapes() Keys {
	shapes := Keys{}
	for key, value := range keys { // order: into a map
		if IsShapeKey(key) {
			shapes[key] = value
		}
	}
	return shapes
}

// Covering returns the key of the shape that covers a filter, or "". A shape does not cover a section that its file
// lacks, so unrelated files can live below its prefix. An invalid shape covers only its own prefix.
func (keys Keys) Covering(filter string) string {
	section := stem(filter)
	for _, key := range ShapeKeysOf(filter) {
		value, exists := keys[key]
		if !exists {
			continue
		}
		if PrefixOf(key) == section {
			return key
		}
		if s, err := parseShape(value); err == nil && s.section(PrefixOf(key), section) != nil {
			return key
		}
	}
	return ""
}

// Named returns the sorted keys of a filter for which the shapes expect a value, or none if a shape is invalid.
func (keys Keys) Named(filter string) []string {
	described := map[string][]*slot{}
	if root, err := layout(keys, ""); err == nil {
		root.indexScalars(described)
	}
	return slices.DeleteFunc(slices.Sorted(maps.Keys(described)), func(key string) bool { return !subject.Match(filter, key) })
}

// CheckTypes returns the error that a nested export would report for values, if the shapes among keys describe any of
// them and contradict it.
func (keys Keys) CheckTypes(values Keys) error {
	all := keys.Shapes()
	if len(all) == 0 {
		return nil
	}
	maps.Copy(all, values)
	_, err := Nesting{Format: YAML}.document(all) // YAML has every type.
	if errors.Is(err, errContradiction) {
		return err
	}
	return nil
}

// MarkIncomplete returns a shape which says that the keys of a filter are being written in several transactions, or nil
// if value is not a shape. Each mark is unique, so its writer notices when another one takes over. The mark ends when
// an import or a rollback of those keys writes the shape.
func MarkIncomplete(shapeKey string, value []byte, filter string) []byte {
	s, err := parseShape(value)
	if err != nil {
		return nil
	}
	marks := s.marksBeyond(filter)
	if own, ok := subject.Intersect(filter, Join(PrefixOf(shapeKey), ">")); ok {
		marks[own] = rand.Text()
	}
	return encodeShape(&s.node, marks)
}

// IsIncomplete reports whether a shape has a mark that concerns keys of a filter.
func IsIncomplete(shapeKey string, value []byte, filter string) bool {
	if !subject.Overlap(Join(PrefixOf(shapeKey), ">"), filter) {
		return false
	}
	s, err := parseShape(value)
	return err == nil && len(s.marksOn(filter)) > 0
}

// Incomplete returns the key of a shape for which IsIncomplete holds, or "".
func (keys Keys) Incomplete(filter string) string {
	for _, key := range parentsFirst(keys.Shapes()) {
		if IsIncomplete(key, keys[key], filter) {
			return key
		}
	}
	return ""
}

// marksOn returns the marks that concern keys of a filter.
func (s *storedShape) marksOn(filter string) map[string]string {
	marks := maps.Clone(s.Incomplete)
	maps.DeleteFunc(marks, func(marked, _ string) bool { return !subject.Overlap(marked, filter) })
	return marks
}

// marksBeyond returns the marks that remain when all keys of a filter have been written.
func (s *storedShape) marksBeyond(filter string) map[string]string {
	marks := map[string]string{}
	maps.Copy(marks, s.Incomplete)
	maps.DeleteFunc(marks, func(marked, _ string) bool { return subject.Subset(marked, filter) })
	return marks
}
