package header

import (
	"bytes"
	"slices"
)

// Clients differ in whether they fold the case of names, trim them, continue a header on an indented line, and end a
// line at a lone carriage return. The functions here keep a sender from forging a header for any of them.

// HasLenient reports whether any client could find a header of a name in the text.
func HasLenient(text []byte, name string) bool {
	for first := true; len(text) > 0; first = false {
		colon := bytes.IndexByte(text, ':')
		if colon < 0 {
			return false
		}
		if before := bytes.TrimRight(text[:colon], " \t"); hasSuffixFold(before, name) {
			indent := bytes.TrimRight(before[:len(before)-len(name)], " \t")
			if n := len(indent); n == 0 && first || n > 0 && (indent[n-1] == '\n' || indent[n-1] == '\r') {
				return true
			}
		}
		text = text[colon+1:]
	}
	return false
}

// HasExtension reports whether any client could find one of cleat's own headers, whose names begin with "Cleat-". It
// may err on the side of true. Admission uses it to skip the checks for each of those headers.
func HasExtension(block []byte) bool {
	for {
		dash := bytes.IndexByte(block, '-')
		if dash < 0 || hasSuffixFold(block[:dash], "Cleat") {
			return dash >= 0
		}
		block = block[dash+1:]
	}
}

func hasSuffixFold(text []byte, suffix string) bool {
	return len(text) >= len(suffix) && bytes.EqualFold(text[len(text)-len(suffix):], []byte(suffix))
}

// RemoveLenient returns the block without any line in which a client could find a header of a name.
func RemoveLenient(block []byte, name string) []byte {
	if !HasLenient(block, name) {
		return block
	}
	return AppendLenient([]byte(Line), block, name)
}

// AppendLenient completes the block that b begins with the lines of another block, except those in which a client could
// find a header of a name. None of them can continue the last header in b.
func AppendLenient(b, block []byte, name string) []byte {
	if len(block) == 0 {
		return append(b, End...)
	}
	start := len(b)
	for line := range bytes.Lines(Canonical(block)[len(Line):]) {
		continues := len(b) == start && (line[0] == ' ' || line[0] == '\t')
		if !continues && !HasLenient(line, name) {
			b = append(b, line...)
		}
	}
	return Canonical(b)
}

// AppendOmitting appends the lines of a text unchanged, except the headers of the given names. It ignores the case of
// names and the white space around them. Unlike AppendLenient it keeps a status, and makes one pass for all names.
func AppendOmitting(b, text []byte, names ...string) []byte {
	for line := range bytes.Lines(text) {
		name, _, _ := bytes.Cut(line, []byte{':'})
		name = bytes.TrimSpace(name)
		if !slices.ContainsFunc(names, func(n string) bool { return len(n) == len(name) && hasSuffixFold(name, n) }) {
			b = append(b, line...)
		}
	}
	return b
}

// Malformed returns the first line of a canonical block that a strict client cannot parse, or nil.
func Malformed(block []byte) []byte {
	_, lines, _ := bytes.Cut(block, []byte(End))
	for line := range bytes.SplitSeq(lines, []byte(End)) {
		name, _, ok := bytes.Cut(line, []byte(":"))
		if len(line) > 0 && (!ok || bytes.ContainsAny(line, End) || bytes.ContainsFunc(name, func(r rune) bool { return r <= ' ' || r > '~' })) {
			return line
		}
	}
	return nil
}
