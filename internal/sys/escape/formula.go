package escape

import (
	"regexp"
	"strings"
)

var signedNumber = regexp.MustCompile(`^[+-](\d+\.?\d*|\.\d+)([eE][+-]?\d+)?$`)

// Formula prepends an apostrophe to a cell that a spreadsheet would evaluate as a formula, which marks the
// cell as text. The check ignores leading whitespace, because spreadsheets may strip it. Signed numbers are unchanged.
func Formula(cell string) string {
	text := strings.TrimSpace(cell)
	if strings.IndexAny(cell, "\t\r") == 0 || strings.IndexAny(text, "=+-@") == 0 && !signedNumber.MatchString(text) {
		return "'" + cell
	}
	return cell
}
