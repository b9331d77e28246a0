package cli

import (
	"encoding/base64"
	"fmt"
	"maps"
	"os"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/jedib0t/go-pretty/v6/text"
	"golang.org/x/term"

	"github.com/cleatkv/cleat/internal/sys/escape"
)

var schemeColors = map[string]text.Color{
	"yellow": text.FgYellow, "blue": text.FgBlue, "cyan": text.FgCyan,
	"green": text.FgGreen, "magenta": text.FgMagenta, "red": text.FgRed,
}

// ColorSchemes are the values of --colors.
func ColorSchemes() []string {
	return append([]string{"rounded", "double"}, slices.Sorted(maps.Keys(schemeColors))...)
}

// Style is how text is drawn: plainly into a file, to the width and in the colors of a terminal.
type Style struct {
	Terminal bool
	Width    int // columns of the terminal, 0 if unknown
	Scheme   string
}

// StyleFor is the style for output to f.
func StyleFor(f *os.File, scheme string) Style {
	s := Style{Terminal: IsTerminal(f), Scheme: scheme}
	if s.Terminal {
		s.Width, _, _ = term.GetSize(int(f.Fd()))
	}
	return s
}

// IsTerminal reports whether f is one.
func IsTerminal(f *os.File) bool { return term.IsTerminal(int(f.Fd())) }

// Colored is text that the terminal is to take as it is, with what colors it.
type Colored string

// Color is s in a color on a terminal that is not told otherwise by $NO_COLOR, else s.
func (s Style) Color(c text.Color, word string) Colored {
	if !s.Terminal || os.Getenv("NO_COLOR") != "" {
		return Colored(word)
	}
	return Colored(fmt.Sprintf("\x1b[%dm%s\x1b[0m", int(c), word))
}

// IsText reports whether a value is shown as text rather than in base64. A terminal shows all valid UTF-8. Files and pipes
// get only printable ASCII as text, because scripts expect the output of the nats tool.
func (s Style) IsText(value []byte) bool {
	if s.Terminal {
		return utf8.Valid(value)
	}
	return !slices.ContainsFunc(value, func(b byte) bool { return b < ' ' || b > '~' })
}

// Display returns a value as text or in base64; see IsText. The Printer escapes its control characters.
func (s Style) Display(value []byte) string {
	if s.IsText(value) {
		return string(value)
	}
	return base64.StdEncoding.EncodeToString(value)
}

// NewTable is a table with a title and column headers.
func (s Style) NewTable(title string, headers ...any) table.Writer {
	t := table.NewWriter()
	t.SuppressTrailingSpaces()
	style := table.StyleRounded
	if s.Terminal {
		if s.Scheme == "double" {
			style = table.StyleDouble
		}
		if c, ok := schemeColors[s.Scheme]; ok {
			style.Color.Border = text.Colors{c}
			style.Color.Separator = text.Colors{c}
		}
		style.Size.WidthMax = s.Width
	}
	style.Title.Align = text.AlignCenter
	style.Format.Header = text.FormatDefault
	t.SetStyle(style)
	t.SetTitle("%s", oneLine(title))
	t.AppendHeader(headers)
	return plainTable{t}
}

// plainTable is a table in whose cells text stays text.
type plainTable struct{ table.Writer }

func (t plainTable) AppendRow(row table.Row, config ...table.RowConfig) {
	cells := slices.Clone(row)
	for i, cell := range row {
		if !mayHoldText(cell) {
			continue
		}
		text := fmt.Sprint(cell)
		if format := tableFormat(); format == "csv" || format == "tsv" {
			text = escape.Formula(text)
		}
		if cells[i] = Plain(text); i == 0 {
			cells[i] = oneLine(text) // An empty first cell marks the continuation lines of the other cells.
		}
	}
	t.Writer.AppendRow(cells, config...)
}

func (t plainTable) AppendRows(rows []table.Row, config ...table.RowConfig) {
	for _, row := range rows {
		t.AppendRow(row, config...)
	}
}

func tableFormat() string { return strings.ToLower(os.Getenv("NATS_TABLE_FORMAT")) }

// Render draws a table, as $NATS_TABLE_FORMAT says (csv, tsv, md) or in a box.
func Render(p *Printer, t table.Writer) {
	var s string
	switch tableFormat() {
	case "md", "markdown":
		s = t.RenderMarkdown()
	case "csv":
		s = t.RenderCSV()
	case "tsv":
		s = t.RenderTSV()
	default:
		s = t.Render()
	}
	p.Printf("%s\n\n", Colored(s)) // The cells are escaped already.
}

// Sections is a list of labels and values under titles, the labels aligned on their colons:
//
//	Heading
//
//	Title:
//
//	        Label: value
//	  Other Label: value
type Sections struct {
	heading string
	rows    []sectionRow
}

// sectionRow is a label and its value, or a title, which has no label.
type sectionRow struct{ label, value string }

// NewSections is an empty list below a heading.
func NewSections(heading string) *Sections { return &Sections{heading: heading} }

// Title starts a section.
func (s *Sections) Title(title string) {
	s.rows = append(s.rows, sectionRow{value: title})
}

// Add adds a labelled value to the section.
func (s *Sections) Add(label string, value any) {
	s.rows = append(s.rows, sectionRow{label, fmt.Sprint(value)})
}

// Render draws the list.
func (s *Sections) Render(p *Printer, style Style) {
	longest := 0
	for _, r := range s.rows {
		longest = max(longest, utf8.RuneCountInString(r.label))
	}
	colon := Colored(":")
	if c, ok := schemeColors[style.Scheme]; ok {
		colon = style.Color(c, ":")
	}
	p.Printf("%s\n\n", s.heading)
	for i, r := range s.rows {
		if r.label == "" {
			if i > 0 {
				p.Printf("\n")
			}
			p.Printf("%s:\n\n", r.value)
			continue
		}
		pad := strings.Repeat(" ", longest-utf8.RuneCountInString(r.label)+2)
		value := strings.ReplaceAll(r.value, "\n", "\n"+strings.Repeat(" ", longest+4)) // A second line is no label.
		p.Printf("%s%s%s ", pad, escape.Line(r.label), colon)
		fmt.Fprintln(p, value)
	}
}
