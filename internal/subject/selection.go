package subject

import "slices"

// Selection is the set of subjects that match an allowed pattern and no denied one. The zero value is empty. The slices
// are never modified, so selections may share them.
type Selection struct {
	Allow []string `json:"allow"`
	Deny  []string `json:"deny,omitempty"` // see AnyCase
}

// selectionMax bounds the allowed patterns of an intersection, whose number can be the product of those of its
// operands.
const selectionMax = 4096

// Has reports whether the selection contains a literal subject.
func (s Selection) Has(subject string) bool {
	return slices.ContainsFunc(s.Allow, func(allowed string) bool { return Match(allowed, subject) }) &&
		!anyDenied(s.Deny, subject, func(subject, denied string) bool { return Match(denied, subject) })
}

// Covers reports whether one allowed pattern contains the given one, and no denied pattern overlaps it.
func (s Selection) Covers(pattern string) bool {
	return within(pattern, s.Allow) && !s.Denies(pattern)
}

// Denies reports whether a denied pattern matches any subject of the given one.
func (s Selection) Denies(pattern string) bool {
	return anyDenied(s.Deny, pattern, Overlap)
}

// Empty reports whether each allowed pattern is contained in a denied one.
func (s Selection) Empty() bool {
	return !slices.ContainsFunc(s.Allow, func(allowed string) bool { return !anyDenied(s.Deny, allowed, Subset) })
}

func within(pattern string, list []string) bool {
	return slices.ContainsFunc(list, func(wider string) bool { return Subset(pattern, wider) })
}

// And returns the intersection of two selections. It returns the empty selection if the result would be too large, so
// that a permission check fails instead of using unbounded time and memory.
func (s Selection) And(other Selection) Selection {
	both := Selection{Deny: slices.Concat(s.Deny, other.Deny)}
	for _, a := range s.Allow {
		for _, b := range other.Allow {
			if p, ok := Intersect(a, b); ok {
				both.Allow = append(both.Allow, p)
			}
		}
		if len(both.Allow) > selectionMax {
			return Selection{}
		}
	}
	slices.Sort(both.Allow)
	slices.Sort(both.Deny)
	return Selection{Allow: slices.Compact(both.Allow), Deny: slices.Compact(both.Deny)}
}

// Scope returns the selection as text.
func (s Selection) Scope() Scope { return NewScope(s.Allow, s.Deny) }

// except separates the included patterns of a filter list from the excluded ones. It is not a valid pattern.
const except = " except "

// Filters returns the selection as a filter list, which Set and the storage engines accept. An empty selection becomes
// "> except >", because the engines treat an empty list as matching everything.
func (s Selection) Filters() []string {
	switch {
	case len(s.Allow) == 0:
		return []string{tail, except, tail}
	case len(s.Deny) == 0:
		return s.Allow
	}
	return slices.Concat(s.Allow, []string{except}, s.Deny)
}

// SplitFilters returns the patterns that a filter list includes, and those that it excludes. The first element is never
// treated as the separator, so a single filter from a client cannot be mistaken for it.
func SplitFilters(filters []string) (include, exclude []string) {
	for i := 1; i < len(filters); i++ {
		if filters[i] == except {
			return filters[:i], filters[i+1:]
		}
	}
	return filters, nil
}
