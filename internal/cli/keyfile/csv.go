package keyfile

import (
	"encoding/csv"
	"errors"
	"io"
	"slices"
	"strconv"
	"strings"

	"go.yaml.in/yaml/v3"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

// Headings of the key and value columns, in lower case.
var (
	keyHeadings   = []string{"key", "keys", "name", "setting", "property", "parameter", "variable", "option"}
	valueHeadings = []string{"value", "values"}
)

const (
	csvSeparators = ",;\t|"
	// titleRowsMax is the number of rows that may precede the header row.
	titleRowsMax = 10
	// maskReturn temporarily replaces a carriage return in a value, which encoding/csv would drop. It cannot occur in
	// the input, because Decode rejects NUL.
	maskReturn = "\x00"
)

// row is a CSV record that is not blank.
type row struct {
	line  int
	cells []string
}

// cell returns the value in a column, or "" if the row or the table lacks that column.
func (r row) cell(column int) string {
	if column < 0 || column >= len(r.cells) {
		return ""
	}
	return strings.ReplaceAll(r.cells[column], maskReturn, "\r")
}

// column returns the position of the first of the headings that a header row has, or -1.
func (r row) column(headings ...string) int {
	for _, heading := range headings {
		if i := slices.IndexFunc(r.cells, func(cell string) bool { return strings.EqualFold(strings.TrimSpace(cell), heading) }); i >= 0 {
			return i
		}
	}
	return -1
}

func (r row) isHeader() bool { return r.column(keyHeadings...) >= 0 && r.column(valueHeadings...) >= 0 }

// table is a parsed CSV file. A file without a header row gets the header key,value.
type table struct {
	titles []row
	header row
	rows   []row
}

func isCSV(text string) bool {
	t, err := parseTable(text)
	return err == nil && (t.header.line > 0 || !slices.ContainsFunc(t.rows, func(r row) bool { return len(r.cells) != 2 || !kv.ValidKey(r.cells[0]) }))
}

// parseTable finds the separator and the header row.
func parseTable(text string) (*table, error) {
	text, separators := maskReturns(text), csvSeparators
	if first, rest, _ := strings.Cut(text, "\n"); len(first) == len("sep=;") && strings.HasPrefix(first, "sep=") { // Excel's declaration
		text, separators = "\n"+rest, first[len("sep="):]
	}
	for _, separator := range separators {
		for _, padded := range []bool{false, true} {
			rows, err := parseRows(text, separator, padded)
			i := slices.IndexFunc(rows[:min(len(rows), titleRowsMax+1)], row.isHeader)
			if i >= 0 && (padded || !slices.ContainsFunc(rows[i].cells[1:], func(c string) bool { return strings.HasPrefix(c, " ") })) {
				return &table{rows[:i], rows[i], rows[i+1:]}, err
			}
		}
	}
	at := strings.IndexAny(text, separators) // A valid key has none of them, so the first one ends a key.
	if at < 0 {
		return nil, errorAt(1, "expected the columns key and value, separated by commas, semicolons or tabs")
	}
	rows, err := parseRows(text, rune(text[at]), false)
	if !slices.ContainsFunc(rows, func(r row) bool { return !strings.HasPrefix(r.cell(1), " ") }) {
		rows, err = parseRows(text, rune(text[at]), true)
	}
	return &table{header: row{cells: []string{"key", "value"}}, rows: rows}, err
}

// maskReturns converts text to Unix line endings. If it has them already, carriage returns inside quotes are part of a
// value, and are replaced with maskReturn.
func maskReturns(text string) string {
	if end := strings.IndexAny(text, "\r\n"); end >= 0 && text[end] == '\n' {
		parts := strings.Split(text, `"`)
		for i := 1; i < len(parts); i += 2 {
			parts[i] = strings.ReplaceAll(parts[i], "\r", maskReturn)
		}
		text = strings.Join(parts, `"`)
	}
	return unixLines.Replace(text)
}

// parseRows returns the rows before the first syntax error. padded means that spaces follow the separators.
func parseRows(text string, separator rune, padded bool) (rows []row, err error) {
	r := csv.NewReader(strings.NewReader(text))
	r.Comma, r.FieldsPerRecord, r.TrimLeadingSpace = separator, -1, padded && separator != '\t'
	for {
		cells, err := r.Read()
		if syntax, ok := errors.AsType[*csv.ParseError](err); ok {
			return rows, errorAt(syntax.StartLine, `invalid CSV: %w; put the whole cell in quotes, and write a quote inside it as ""`, syntax.Err)
		} else if errors.Is(err, io.EOF) {
			return rows, nil
		} else if err != nil {
			return rows, err
		}
		if strings.TrimSpace(strings.Join(cells, "")) != "" {
			line, _ := r.FieldPos(0)
			rows = append(rows, row{line, cells})
		}
	}
}

// readCSV reads two columns of keys and values, or the columns that a header row names.
func (f *File) readCSV(text string) error {
	t, err := parseTable(text)
	if err != nil {
		return err
	}
	for _, title := range t.titles {
		f.note(title.line, "skipped the row above the header")
	}
	if t.header.line == 0 && len(t.rows) > 0 {
		f.note(t.rows[0].line, "there is no header row key,value, so this row is read as the key %q", t.rows[0].cell(0))
	}
	for _, r := range t.rows {
		f.readRow(t.header, r)
	}
	return nil
}

func (f *File) readRow(header, r row) {
	valueColumn, encodingColumn := header.column(valueHeadings...), header.column("encoding")
	key, value := strings.TrimSpace(r.cell(header.column(keyHeadings...))), r.cell(valueColumn)
	for i, cell := range r.cells {
		if cell != "" && i > valueColumn && strings.TrimSpace(header.cell(i)) == "" {
			f.refuse(r.line, "column %d has no heading; start with the header row key,value, and quote a value that contains the separator", i+1)
			return
		}
	}
	switch operation := r.cell(header.column("operation")); {
	case key == "" || len(r.cells) <= valueColumn:
		f.refuse(r.line, "expected a key and a value")
		return
	case operation != "" && operation != "PUT":
		f.refuse(r.line, "the row of %s is a %s, not a value", key, operation)
		return
	}
	if encodingColumn >= 0 { // cleat wrote the file, and has escaped cells that look like formulas.
		key = unmarkFormula(key)
		if r.cell(header.column("length")) != strconv.Itoa(len(value)) {
			value = unmarkFormula(value)
		}
	}
	switch encoding := strings.ToLower(strings.TrimSpace(r.cell(encodingColumn))); encoding {
	case "", "text":
		f.add(r.line, key, []byte(value))
	case base64Field:
		f.add(r.line, key, f.decodeBase64(&yaml.Node{Kind: yaml.ScalarNode, Line: r.line, Value: unmarkFormula(value)}, "the value of "+key))
	default:
		f.refuse(r.line, "the encoding of %s is %q: use text or base64", key, encoding)
	}
}

// unmarkFormula is the inverse of escape.Formula.
func unmarkFormula(cell string) string {
	if rest, ok := strings.CutPrefix(cell, "'"); ok && escape.Formula(rest) == cell {
		return rest
	}
	return cell
}
