package subject

import "testing"

func TestScope(t *testing.T) {
	team := NewScope([]string{"a.>", "b.*"}, []string{"a.secret"})
	for _, c := range []struct {
		scope   Scope
		subject string
		want    bool
	}{
		{"", "x", true},
		{NewScope(nil, nil), "x", false},
		{team, "a.x.y", true},
		{team, "b.x.y", false},
		{team, "a.secret", false},
		{team.And(NewScope([]string{"b.>"}, nil)), "a.x", false},
		{team.And(NewScope([]string{"b.>"}, nil)), "b.x", true},
		{team.And("+>"), "c", false},
		{Scope("").And(team), "c", false},
		{"+ - +a..b nonsense", "a", false},
	} {
		if got := c.scope.Matcher()(c.subject); got != c.want {
			t.Errorf("%q has %q: %v, want %v", c.scope, c.subject, got, c.want)
		}
	}
}

// TestIntersect checks all pairs of short patterns against all short subjects.
func TestIntersect(t *testing.T) {
	patterns := []string{"a", "b", "*", ">"}
	for i := 0; len(patterns) < 52; i++ {
		if Valid(patterns[i] + ".a") {
			patterns = append(patterns, patterns[i]+".a", patterns[i]+".b", patterns[i]+".*", patterns[i]+".>")
		}
	}
	for _, a := range patterns {
		for _, b := range patterns {
			both, ok := Intersect(a, b)
			for _, s := range patterns {
				if !HasWildcard(s) && (ok && Match(both, s)) != (Match(a, s) && Match(b, s)) {
					t.Fatalf("Intersect(%q, %q) = %q, %v, which is wrong for %q", a, b, both, ok, s)
				}
			}
		}
	}
}
