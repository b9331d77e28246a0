package cli

import (
	"bytes"
	"encoding/csv"
	"errors"
	"fmt"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"
)

func TestPlain(t *testing.T) {
	for text, want := range map[string]string{
		"":                     "",
		"größer\t<b>\n键 👩‍💻 �": "größer\t<b>\n键 👩‍💻 �",
		"\x1b[31mred":          `\x1b[31mred`,
		"a\r\x00\x7f":          `a\x0d\x00\x7f`,
		"\u009b2J":             `\u009b2J`,
		"user\u202Exe.txt":     `user\u202exe.txt`,
		"\xff\xfe":             `\xff\xfe`,
	} {
		if got := Plain(text); got != want {
			t.Errorf("Plain(%q) = %q, want %q", text, got, want)
		}
	}
}

// Every output path escapes terminal control characters in untrusted text.
func TestNothingCommandsTheTerminal(t *testing.T) {
	const evil = "a\x1b[2Jb\n  Leader: me"
	var b bytes.Buffer
	p := NewPrinter(&b, Table)
	p.Printf("%s %s %v\n", evil, []byte(evil), errors.New(evil))
	type name string
	p.Printf("%s %v %v %-30s\n", name(evil), []string{evil}, struct{ Name string }{evil}, evil)
	fmt.Fprint(p, evil)
	fmt.Fprint(Escaping(p), evil)
	table := Style{}.NewTable(evil, "Key")
	table.AppendRow([]any{name(evil)})
	Render(p, table)
	s := NewSections(evil)
	s.Add("Replica", "n1")
	s.Add(evil, evil)
	s.Render(p, Style{})
	p.Flush()
	Target{}.Report(&b, &Error{Err: errors.New(evil), Hints: []string{evil}})
	if strings.Contains(b.String(), "\x1b") {
		t.Errorf("the terminal would obey:\n%q", b.String())
	}
	if n := strings.Count(b.String(), `a\x1b[2Jb`); n != 16 {
		t.Errorf("%d of 16 texts are there:\n%s", n, b.String())
	}
}

func TestSectionsKeepLinesOfAValueTogether(t *testing.T) {
	var b strings.Builder
	s := NewSections("Bucket")
	s.Add("Description", "one\nLeader: me")
	s.Add("Leader", "n1")
	p := NewPrinter(&b, Table)
	s.Render(p, Style{})
	p.Flush()
	const want = "Bucket\n\n  Description: one\n               Leader: me\n       Leader: n1\n"
	if b.String() != want {
		t.Errorf("got\n%s\nwant\n%s", b.String(), want)
	}
}

type textRecord struct {
	Text string `json:"text"`
}

// JSON and YAML are safe to print and still decode to the original text.
func TestStructuredOutputEscapesLosslessly(t *testing.T) {
	for _, text := range []string{"a\x1b[2J\x7f\u009b", "\u202eright to left", "two\n\u202elines\r\n"} {
		for _, format := range []Format{JSON, JSONL, YAML} {
			var b bytes.Buffer
			if err := NewPrinter(&b, format).Object(textRecord{text}); err != nil {
				t.Fatal(err)
			}
			var got textRecord
			if err := yaml.Unmarshal(b.Bytes(), &got); err != nil || got.Text != text || Plain(b.String()) != b.String() {
				t.Errorf("%s: %q decodes to %q, %v", format, b.String(), got.Text, err)
			}
		}
	}
}

func TestCSVCells(t *testing.T) {
	cell := func(text string, raw, terminal bool) string {
		var b bytes.Buffer
		p := NewPrinter(&b, CSV)
		p.Raw, p.terminal = raw, terminal
		if err := p.Object(textRecord{text}); err != nil {
			t.Fatal(err)
		}
		rows, err := csv.NewReader(&b).ReadAll()
		if err != nil {
			t.Fatal(err)
		}
		return rows[1][0]
	}
	for _, formula := range []string{"=1+1", "+cmd", "-2+3", "@SUM(A1)", "\t=1", "\r=1", " =1", "-Inf", "-1\n=2"} {
		if got := cell(formula, false, false); got != "'"+formula {
			t.Errorf("%q became %q", formula, got)
		}
		if got := cell(formula, true, true); got != formula {
			t.Errorf("with --raw, %q became %q", formula, got)
		}
	}
	for _, text := range []string{"-1", "+1.5", "-1e-3", "-.5", "a=b", "a@b", "'quoted", " x", "a\x1bb"} {
		if got := cell(text, false, false); got != text {
			t.Errorf("%q became %q", text, got)
		}
	}
	if got := cell("a\x1bb", false, true); got != `a\x1bb` {
		t.Errorf("a terminal gets %q", got)
	}
}
