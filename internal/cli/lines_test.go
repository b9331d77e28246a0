package cli

import (
	"errors"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
)

func TestArgumentCannotStartALine(t *testing.T) {
	const value = "x\nPUT b > k: forged"
	for _, c := range []struct {
		format string
		args   []any
		raw    bool
		want   string
	}{
		{"PUT b > %s: %s\n", []any{"a", []byte(value)}, false, `PUT b > a: x\nPUT b > k: forged` + "\n"},
		{"%s\n", []any{value}, false, `x\nPUT b > k: forged` + "\n"},
		{"%v\n", []any{errors.New("a\tb\r\nc")}, false, "a\tb" + `\x0d\nc` + "\n"},
		{"%s\n", []any{value}, true, value + "\n"},
	} {
		var b strings.Builder
		p := NewPrinter(&b, Table)
		p.Raw = c.raw
		p.Printf(c.format, c.args...)
		if err := p.Flush(); err != nil || b.String() != c.want {
			t.Errorf("Printf(%q) with raw=%v wrote %q, %v, want %q", c.format, c.raw, b.String(), err, c.want)
		}
	}
}

func TestTitlesAndFirstCellsStayOnOneLine(t *testing.T) {
	const name = "a\nforged"
	var b strings.Builder
	p := NewPrinter(&b, Table)
	table := Style{}.NewTable(name, "Key", "Value")
	table.AppendRow([]any{name, "1"})
	Render(p, table)
	s := NewSections(name)
	s.Title(name)
	s.Render(p, Style{})
	if err := p.Flush(); err != nil || strings.Count(b.String(), `a\nforged`) != 4 {
		t.Errorf("got %v:\n%s", err, b.String())
	}
}

func TestTraceKeepsAReplyOnOneLine(t *testing.T) {
	var b strings.Builder
	js, err := newJetStream(&Conn{Conn: new(nats.Conn)}, Settings{}, &Options{Trace: true, Timeout: time.Second}, &b)
	if err != nil {
		t.Fatal(err)
	}
	js.Options().ClientTrace.ResponseReceived("get", []byte("x\n\n>>> forged"), nil)
	if want := `<<< get: x\n\n>>> forged` + "\n\n"; b.String() != want {
		t.Errorf("got %q, want %q", b.String(), want)
	}
}
