package subject

import (
	"math/rand/v2"
	"strconv"
	"strings"
	"testing"
)

// Every form of an intersection must contain exactly the subjects that are in both selections.
func TestSelectionForms(t *testing.T) {
	r := rand.New(rand.NewPCG(1, 0))
	join := func(tokens ...string) string {
		parts := make([]string, 1+r.IntN(3))
		for i := range parts {
			parts[i] = tokens[r.IntN(len(tokens))]
		}
		return strings.Join(parts, ".")
	}
	patterns := func(most int) (list []string) {
		for range r.IntN(most) {
			list = append(list, join("a", "b", "*")+[]string{"", ".>"}[r.IntN(2)])
		}
		return list
	}
	for range 2000 {
		a, b := Selection{patterns(12), patterns(3)}, Selection{patterns(6), patterns(2)}
		both := a.And(b)
		set, scope := NewSet(both.Filters()), both.Scope()
		pattern := join("a", "b", "*")
		for range 10 {
			s := join("a", "b", "c")
			want := a.Has(s) && b.Has(s)
			if both.Has(s) != want || set.Match(s) != want || scope.Matcher()(s) != want || scope.Selection().Has(s) != want {
				t.Fatalf("%v and %v: %s should be %t", a, b, s, want)
			}
			if want && both.Empty() || !want && Match(pattern, s) && both.Covers(pattern) {
				t.Fatalf("%v: Empty or Covers(%s) contradicts %s", both, pattern, s)
			}
		}
	}
}

func TestLargeIntersectionIsEmpty(t *testing.T) {
	var a, b Selection
	for i := range 100 {
		a.Allow, b.Allow = append(a.Allow, strconv.Itoa(i)+".*"), append(b.Allow, "*."+strconv.Itoa(i))
	}
	if both := a.And(b); !both.Empty() {
		t.Errorf("%d patterns", len(both.Allow))
	}
}
