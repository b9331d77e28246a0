package subject

import (
	"slices"
	"strings"
)

// anyCaseMark begins a denied pattern that matches without regard to case. No valid pattern contains it, so a server
// that does not know the mark matches nothing with such a pattern.
const anyCaseMark = "\t"

// AnyCase marks a pattern so that it also matches subjects that differ only in case. The result is valid only as a denied
// pattern of a Selection, and of the filter list or Scope made from that.
func AnyCase(pattern string) string { return anyCaseMark + strings.ToLower(pattern) }

func isAnyCase(pattern string) bool { return strings.HasPrefix(pattern, anyCaseMark) }

// anyDenied reports whether test(name, denied) holds for one of the denied patterns.
func anyDenied(list []string, name string, test func(name, denied string) bool) bool {
	var lower string
	return slices.ContainsFunc(list, func(denied string) bool {
		pattern, anyCase := strings.CutPrefix(denied, anyCaseMark)
		if !anyCase {
			return test(name, denied)
		}
		if lower == "" {
			lower = strings.ToLower(name)
		}
		return test(lower, pattern)
	})
}
