package main

import (
	"strings"
	"testing"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

func TestTerminalShowsText(t *testing.T) {
	for value, want := range map[string]string{
		"{\n  \"city\": \"Zürich\"\n}": "\n{\n  \"city\": \"Zürich\"\n}\n",
		"\x1b[2Jé":                     "\n\\x1b[2Jé\n",
		"\xff\x00":                     "\n/wA=\n",
	} {
		var screen strings.Builder
		r := &clientRun{out: cli.NewPrinter(&screen, cli.Table), style: cli.Style{Terminal: true}}
		r.showEntry(valueEntry{new(kvclient.Entry), value})
		if err := r.out.Flush(); err != nil || !strings.Contains(screen.String(), want) {
			t.Errorf("%q is shown as %q, %v", value, screen.String(), err)
		}
	}
}

type valueEntry struct {
	jetstream.KeyValueEntry
	value string
}

func (e valueEntry) Value() []byte { return []byte(e.value) }
