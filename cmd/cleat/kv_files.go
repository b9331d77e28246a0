package main

import (
	"context"
	"fmt"
	"os"
	"strings"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
)

// patternOf returns the optional argument after the bucket: a key, or a pattern of keys.
func patternOf(args []string) string {
	if p := argument(args, 1); p != nil && *p != "" {
		return *p
	}
	return ">"
}

// firstLines shortens a list for a message.
func firstLines(lines []string) []string {
	if more := len(lines) - problemsShown; more > 0 {
		return append(lines[:problemsShown:problemsShown], fmt.Sprintf("and %d more", more))
	}
	return lines
}

// readInput reads a file, or standard input for "-".
func readInput(ctx context.Context, file string) ([]byte, error) {
	if file == "-" {
		return cli.ReadAll(ctx, os.Stdin)
	}
	return os.ReadFile(file)
}

// fileFlags control how import and diff read a file.
type fileFlags struct{ keyfile.Options }

func (o *fileFlags) add(cmd *cobra.Command) {
	cmd.Flags().Var(&o.Format, "format", "the file's format: "+strings.Join(keyfile.Formats(), ", ")+" (default: detected)")
	cmd.Flags().BoolVar(&o.Flatten, "flatten", false, "store nested mappings and lists as dotted keys, such as db.hosts.0")
	register(cmd, "format", cobra.FixedCompletions(keyfile.Formats(), cobra.ShellCompDirectiveNoFileComp))
}

// read parses a file of keys and reports the parts that a bucket cannot represent.
func (o *fileFlags) read(ctx context.Context, file string) (keyfile.Keys, error) {
	data, err := readInput(ctx, file)
	if err != nil {
		return nil, err
	}
	if o.Name = file; file == "-" {
		o.Name, file = "", "standard input"
	}
	f, err := keyfile.Read(data, o.Options)
	if err != nil {
		return nil, &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s: %w", file, err), Hints: []string{"nothing was changed"}}
	}
	if o.Format == "" && f.Format != keyfile.YAML && f.Format != keyfile.JSON {
		fmt.Fprintf(cli.Stderr, "cleat: reading %s as --format %s\n", file, f.Format)
	}
	for _, note := range firstLines(f.Notes) {
		fmt.Fprintf(cli.Stderr, "cleat: warning: %s: %s\n", file, note)
	}
	return f.Keys, nil
}
