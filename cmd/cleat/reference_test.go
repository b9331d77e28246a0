package main

import (
	"fmt"
	"os"
	"regexp"
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
)

const (
	referencePage   = "../../docs/commands.md"
	referenceUpdate = "go test ./cmd/cleat -run TestCommandReference -update"
	referenceHead   = `# Command reference

<!-- Generated from the help texts. Do not edit; run: ` + referenceUpdate + ` -->

This page has the text that each command prints for ` + "`--help`" + `. Every command that connects to a server also takes the
[connection flags](#cleat-help-connection). [Command line](cli.md) explains the output formats and exit codes.

| Command | Purpose |
|---|---|
`
)

// helpPointers matches the last lines of a help text, which the page's introduction replaces.
var helpPointers = regexp.MustCompile(`(?m)^(For connection flags such as|Use ".*--help" for more).*$`)

func TestCommandReference(t *testing.T) {
	want := commandReference(t)
	if *updateScripts {
		if err := os.WriteFile(referencePage, []byte(want), 0o644); err != nil {
			t.Fatal(err)
		}
	}
	got, err := os.ReadFile(referencePage)
	if err != nil {
		t.Fatal(err)
	}
	if string(got) != want {
		t.Errorf("docs/commands.md differs from the help texts; run: %s", referenceUpdate)
	}
}

// commandReference returns a table of all commands that are not hidden, followed by a section for each.
func commandReference(t *testing.T) string {
	var table, sections strings.Builder
	var visit func(cmd *cobra.Command, heading string)
	visit = func(cmd *cobra.Command, heading string) {
		name := cmd.CommandPath()
		if cmd.IsAdditionalHelpTopicCommand() {
			name = "cleat help " + cmd.Name()
		}
		var help strings.Builder
		cmd.SetOut(&help)
		if err := cmd.Help(); err != nil {
			t.Fatal(err)
		}
		text := strings.TrimPrefix(helpPointers.ReplaceAllString(help.String(), ""), cmd.Short+"\n")
		fmt.Fprintf(&table, "| [`%s`](#%s) | %s |\n", name, strings.ReplaceAll(name, " ", "-"), cmd.Short)
		fmt.Fprintf(&sections, "\n%s %s\n\n%s.\n\n```text\n%s\n```\n", heading, name, cmd.Short, strings.TrimSpace(text))
		for _, sub := range cmd.Commands() {
			if !sub.Hidden {
				visit(sub, heading+"#")
			}
		}
	}
	root := newRootCommand(new(cli.Options))
	root.InitDefaultCompletionCmd()
	for _, cmd := range root.Commands() {
		if !cmd.Hidden {
			visit(cmd, "##")
		}
	}
	return referenceHead + table.String() + sections.String()
}
