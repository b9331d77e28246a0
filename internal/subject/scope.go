package subject

import "strings"

// Scope is a set of subjects, encoded as text so that it fits in a header or a log entry. The empty scope contains all
// subjects.
//
// A scope is the intersection of one or more clauses, separated by " & ". A clause lists allowed patterns as "+pattern"
// and denied ones as "-pattern". Other words are ignored, so any text is a valid scope.
type Scope string

const scopeAnd = " & "

// NewScope returns the subjects that match an allowed pattern and no denied one.
func NewScope(allow, deny []string) Scope {
	var b strings.Builder
	b.WriteString("only") // A clause without patterns must differ from the empty scope.
	for _, p := range allow {
		b.WriteString(" +" + p)
	}
	for _, p := range deny {
		b.WriteString(" -" + p)
	}
	return Scope(b.String())
}

// And returns the intersection of two scopes.
func (s Scope) And(other Scope) Scope {
	if s == "" || other == "" {
		return s + other
	}
	return s + scopeAnd + other
}

// FirstClause returns the scope reduced to its first clause. This bounds the cost of matching against an untrusted
// scope.
func (s Scope) FirstClause() Scope {
	first, _, _ := strings.Cut(string(s), scopeAnd)
	return Scope(first)
}

// Selection parses the scope's first clause.
func (s Scope) Selection() Selection {
	if s == "" {
		return Selection{Allow: []string{tail}}
	}
	return parseClause(string(s.FirstClause()))
}

func parseClause(clause string) (sel Selection) {
	for word := range strings.SplitSeq(clause, " ") {
		switch {
		case strings.HasPrefix(word, "-"+anyCaseMark) && Valid(word[len("-"+anyCaseMark):]):
			sel.Deny = append(sel.Deny, word[1:])
		case len(word) < 2 || !Valid(word[1:]):
		case word[0] == '+':
			sel.Allow = append(sel.Allow, word[1:])
		case word[0] == '-':
			sel.Deny = append(sel.Deny, word[1:])
		}
	}
	return sel
}

// Matcher compiles the scope into a function that reports whether the scope contains a subject.
func (s Scope) Matcher() func(subject string) bool {
	if s == "" {
		return func(string) bool { return true }
	}
	var clauses []Set
	for clause := range strings.SplitSeq(string(s), scopeAnd) {
		clauses = append(clauses, NewSet(parseClause(clause).Filters()))
	}
	return func(subject string) bool {
		for _, c := range clauses {
			if !c.Match(subject) {
				return false
			}
		}
		return true
	}
}

// Intersect returns the pattern of the subjects that match both a and b, and whether there are any.
func Intersect(a, b string) (string, bool) {
	if !Overlap(a, b) {
		return "", false
	}
	as, bs := strings.Split(a, "."), strings.Split(b, ".")
	for i := range min(len(as), len(bs)) {
		switch {
		case as[i] == tail:
			return strings.Join(append(as[:i], bs[i:]...), "."), true
		case as[i] == star && bs[i] != tail:
			as[i] = bs[i]
		}
	}
	return strings.Join(as, "."), true
}
