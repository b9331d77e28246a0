package header

import (
	"bytes"
	"slices"
)

// Client libraries parse headers differently: some ignore the case of names, trim them, continue a header on an
// indented line, or end a line at a lone carriage return. The functions in this file match a header under all of these
// rules, so that a publisher cannot forge a server-set header in a spelling that only some readers accept.

// HasLenient reports whether any client library could find a header with the given name in the text.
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

// HasExtension reports whether any client library could find one of cleat's own headers, whose names begin with
// "Cleat-". It may return a false positive. Admission skips its checks for those headers if it returns false.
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

// RemoveLenient returns the block without the lines for which HasLenient is true.
func RemoveLenient(block []byte, name string) []byte {
	if !HasLenient(block, name) {
		return block
	}
	return AppendLenient([]byte(Line), block, name)
}

// AppendLenient appends the header lines of block to the unfinished block in b, and completes the result. It omits the
// lines for which HasLenient is true, and leading indented lines, which a client could read as a continuation of the
// last header in b.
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
