package kvdiff

import (
	"bytes"
	"fmt"
	"strings"
	"unicode/utf8"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

// A preview shows this many lines of a value or file, and this many characters of a line.
const previewLinesMax, previewWidth = 60, 120

// Preview returns the changed lines of a key, file by file if its values are archives. nil stands for no value. The lines
// are shortened and safe for a terminal.
//
// It returns nil if a one-line description serves better: for short values of one line, for binary ones, and for a new or
// deleted value that is not an archive.
func Preview(before, after []byte) (lines []string) {
	a, b := Side{Value: before, Exists: before != nil}, Side{Value: after, Exists: after != nil}
	for _, c := range changedFiles(a, b) {
		lines = append(lines, strings.TrimSpace(escape.Line(c.Name)+": "+c.summary()))
		if !bytes.Equal(c.Before.Data, c.After.Data) {
			lines = append(lines, shorten(hunks(c.sides("", "")))...)
		}
	}
	if lines != nil || !a.Exists || !b.Exists || !utf8.Valid(before) || !utf8.Valid(after) || isShort(before) && isShort(after) {
		return lines
	}
	return shorten(hunks(a, b))
}

func isShort(text []byte) bool {
	return utf8.RuneCount(text) <= previewWidth && !bytes.Contains(bytes.TrimSuffix(text, []byte("\n")), []byte("\n"))
}

// shorten limits and escapes the lines of a diff.
func shorten(lines []string) []string {
	var short []string
	partners := pair(lines)
	for i, line := range lines[:min(len(lines), previewLinesMax)] {
		short = append(short, escape.Text(line[:1]+clip(line[1:], partners[i])))
	}
	if more := len(lines) - len(short); more > 0 {
		short = append(short, fmt.Sprintf("... and %s; cleat kv diff shows all", cli.Plural(more, "more line")))
	}
	return short
}

// pair returns, for each removed line, the text that is added in its place, and the reverse.
func pair(lines []string) map[int]string {
	partners := map[int]string{}
	var removed []int
	for i, line := range lines {
		switch {
		case line[0] == '-':
			removed = append(removed, i)
		case line[0] != '+':
			removed = nil
		case len(removed) > 0:
			partners[i], partners[removed[0]] = lines[removed[0]][1:], line[1:]
			removed = removed[1:]
		}
	}
	return partners
}

// clip returns the part of a long line in which it starts to differ from its partner.
func clip(line, partner string) string {
	text, other := []rune(line), []rune(partner)
	same := 0
	for same < min(len(text), len(other)) && text[same] == other[same] {
		same++
	}
	if same > previewWidth/2 && max(len(text), len(other)) > previewWidth {
		text = append([]rune("..."), text[same-previewWidth/4:]...)
	}
	if len(text) > previewWidth {
		return string(text[:previewWidth]) + "..."
	}
	return string(text)
}
