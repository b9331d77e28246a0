package main

import (
	"strings"
	"testing"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
)

func TestCommandsWithArgumentsHaveExamples(t *testing.T) {
	var visit func(*cobra.Command)
	visit = func(cmd *cobra.Command) {
		for _, sub := range cmd.Commands() {
			visit(sub)
		}
		if !strings.Contains(cmd.Use, " ") || cmd.DisableFlagParsing {
			return
		}
		if !strings.Contains(cmd.Example, cmd.CommandPath()+" ") {
			t.Errorf("%s has no example", cmd.CommandPath())
		}
		for line := range strings.Lines(cmd.Example) {
			_, args, _ := strings.Cut(line, cmd.CommandPath()+" ")
			for word := range strings.FieldsSeq(args) {
				if word == "--" || word == "|" || word == "&&" {
					break
				}
				word, _, _ = strings.Cut(word, "=")
				if name, ok := strings.CutPrefix(word, "--"); ok && cmd.Flag(name) == nil {
					t.Errorf("an example of %s has the unknown flag %s", cmd.CommandPath(), word)
				}
			}
		}
	}
	visit(newRootCommand(new(cli.Options)))
}
