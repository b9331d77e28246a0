package subject

import "strings"

// A chain is a list of tokens with a dot before each one, such as ".a.*.b". Unlike a subject, it can be empty.

// cutChain returns the first token of a chain that is not empty, and the chain after it.
func cutChain(chain string) (token, rest string) {
	i := 1
	for i < len(chain) && chain[i] != sep { // Tokens are short, so this is faster than strings.IndexByte.
		i++
	}
	return chain[1:i], chain[i:]
}

// hasTokens reports whether a chain starts with the tokens of prefix.
func hasTokens(chain, prefix string) bool {
	return strings.HasPrefix(chain, prefix) && (len(chain) == len(prefix) || chain[len(prefix)] == sep)
}

// sharedTokens returns the length in bytes of the longest chain that both chains start with.
func sharedTokens(a, b string) int {
	if hasTokens(b, a) {
		return len(a)
	}
	i := 0
	for i < len(a) && i < len(b) && a[i] == b[i] {
		i++
	}
	if i == len(b) && a[i] == sep {
		return i
	}
	return strings.LastIndexByte(a[:i], sep)
}

// matchChain matches a chain of a pattern against the first tokens of a chain of a subject, and returns the others.
func matchChain(pattern, subject string) (rest string, ok bool) {
	if pattern == "."+star && subject != "" { // The most common chain, that of a reply inbox.
		_, rest = cutChain(subject)
		return rest, true
	}
	if hasTokens(subject, pattern) {
		return subject[len(pattern):], true
	}
	for pattern != "" {
		if subject == "" {
			return "", false
		}
		var p, s string
		p, pattern = cutChain(pattern)
		if s, subject = cutChain(subject); p != star && p != s {
			return "", false
		}
	}
	return subject, true
}
