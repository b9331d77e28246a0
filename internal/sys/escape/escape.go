// Package escape makes untrusted text safe to show on a terminal or to write to a log. It escapes the characters that
// a terminal or log viewer would act on: control characters, bidirectional overrides, Unicode line separators, and
// bytes that are not valid UTF-8.
package escape

import (
	"fmt"
	"strings"
	"unicode"
	"unicode/utf8"
)

// Text escapes s but keeps its line feeds and tabs.
func Text(s string) string { return replace(s, "\n\t", goEscape) }

// Line escapes s including its line feeds and tabs, so the result is a single line.
func Line(s string) string { return replace(s, "", goEscape) }

// JSON escapes the characters that encoding/json leaves raw in strings, such as DEL and the C1 controls. The result
// decodes to the same value as the encoded JSON text s.
func JSON(s string) string {
	return replace(s, "\n\t\r", func(r rune, _ string) string { return fmt.Sprintf(`\u%04x`, r) })
}

func goEscape(r rune, raw string) string {
	switch {
	case r == '\n':
		return `\n`
	case r == '\t':
		return `\t`
	case len(raw) == 1:
		return fmt.Sprintf(`\x%02x`, raw[0])
	}
	return fmt.Sprintf(`\u%04x`, r)
}

// replace substitutes every unsafe character that is not in keep. It does not allocate if there is none.
func replace(s, keep string, with func(r rune, raw string) string) string {
	var b strings.Builder
	copied := 0
	for i := 0; i < len(s); {
		if c := s[i]; c >= ' ' && c < 0x7f {
			i++
			continue
		}
		r, n := utf8.DecodeRuneInString(s[i:])
		if (active(r) || r == utf8.RuneError && n == 1) && !strings.ContainsRune(keep, r) {
			b.WriteString(s[copied:i])
			b.WriteString(with(r, s[i:i+n]))
			copied = i + n
		}
		i += n
	}
	if copied == 0 {
		return s
	}
	b.WriteString(s[copied:])
	return b.String()
}

// active reports whether a terminal or log viewer may act on r instead of showing it.
func active(r rune) bool {
	return unicode.IsControl(r) || unicode.In(r, unicode.Bidi_Control, unicode.Zl, unicode.Zp)
}
