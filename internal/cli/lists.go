package cli

import (
	"fmt"
	"strings"
)

// ListedMax is the number of items that a message lists.
const ListedMax = 20

// FirstLines shortens a list for a message.
func FirstLines(lines []string) []string {
	if more := len(lines) - ListedMax; more > 0 {
		return append(lines[:ListedMax:ListedMax], fmt.Sprintf("and %d more", more))
	}
	return lines
}

// List joins the first items with commas.
func List(items []string) string { return strings.Join(FirstLines(items), ", ") }
