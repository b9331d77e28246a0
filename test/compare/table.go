package main

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// table is a table in the page, delimited by two HTML comments with its name.
type table struct {
	name string
	head []string
	rows [][]string
}

func (t *table) add(cells ...string) { t.rows = append(t.rows, cells) }

func (t table) markdown() string {
	var b strings.Builder
	for _, row := range append([][]string{t.head, slices.Repeat([]string{"---"}, len(t.head))}, t.rows...) {
		b.WriteString("| " + strings.Join(row, " | ") + " |\n")
	}
	return b.String()
}

// value is the number in a cell of the column; false if there is none.
func (t table) value(row []string, column string) (float64, bool) {
	i := slices.Index(t.head, column)
	if i < 0 || i >= len(row) {
		return 0, false
	}
	v, err := strconv.ParseFloat(strings.ReplaceAll(row[i], ",", ""), 64)
	return v, err == nil
}

// number formats a figure with three significant digits. Zero means that it was too small to measure.
func number(v float64) string {
	if v <= 0 {
		return "-"
	}
	digits, exponent, _ := strings.Cut(strconv.FormatFloat(v, 'e', 2, 64), "e")
	rounded, _ := strconv.ParseFloat(digits+"e"+exponent, 64) // The line above formatted it, so it parses.
	power, _ := strconv.Atoi(exponent)
	text := strconv.FormatFloat(rounded, 'f', max(0, 2-power), 64)
	return thousands(text)
}

// thousands puts commas into a number of five digits or more.
func thousands(text string) string {
	if strings.Contains(text, ".") || len(text) < 5 {
		return text
	}
	for i := len(text) - 3; i > 0; i -= 3 {
		text = text[:i] + "," + text[i:]
	}
	return text
}

const closing = "<!-- end of figures -->\n"

func opening(name string) string { return "<!-- figures: " + name + " -->\n" }

// section finds the text between the comments with the given name.
func section(page, name string) (from, to int, err error) {
	from = strings.Index(page, opening(name))
	if from < 0 {
		return 0, 0, fmt.Errorf("the page has no line %q", opening(name))
	}
	from += len(opening(name))
	n := strings.Index(page[from:], closing)
	if n < 0 {
		return 0, 0, fmt.Errorf("the page has no line %q after %q", closing, opening(name))
	}
	return from, from + n, nil
}

// replace replaces the text between each pair of comments. It fails if a pair is missing.
func replace(page string, results map[string]string) (string, error) {
	for name, text := range results { // order: each has a place of its own
		from, to, err := section(page, name)
		if err != nil {
			return "", err
		}
		page = page[:from] + "\n" + text + "\n" + page[to:]
	}
	return page, nil
}

// find reads a table of the page.
func find(page, name string) (table, error) {
	from, to, err := section(page, name)
	if err != nil {
		return table{}, err
	}
	t := table{name: name}
	for line := range strings.Lines(strings.TrimSpace(page[from:to])) {
		row := strings.Split(strings.Trim(strings.TrimSpace(line), "|"), "|")
		for i := range row {
			row[i] = strings.TrimSpace(row[i])
		}
		t.rows = append(t.rows, row)
	}
	if len(t.rows) < 3 {
		return table{}, fmt.Errorf("the table %s has no rows", name)
	}
	t.head, t.rows = t.rows[0], t.rows[2:]
	return t, nil
}
