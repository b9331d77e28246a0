package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/escape"
)

// patternOf returns the optional argument after the bucket: a key, or a pattern of keys.
func patternOf(args []string) string {
	if p := argument(args, 1); p != nil && *p != "" {
		return *p
	}
	return ">"
}

// firstLines shortens a list for a message.
func firstLines(lines []string) []string { return cli.FirstLines(lines) }

// noteKeys prints a message that ends with a list of keys, unless the list is empty.
func noteKeys(text string, keys []string) {
	if len(keys) > 0 {
		note(text + ": " + cli.List(keys))
	}
}

// streamBytesDefault limits input whose size is not known in advance, because it may be endless.
const streamBytesDefault = 256 << 20

// prefixFlag is the value of --prefix, without a final dot.
type prefixFlag string

func (p *prefixFlag) String() string { return string(*p) }
func (p *prefixFlag) Type() string   { return "PREFIX" }

// Set refuses an empty prefix, because an unset shell variable would otherwise widen a prune to the whole bucket.
func (p *prefixFlag) Set(text string) error {
	*p = prefixFlag(strings.TrimSuffix(text, "."))
	if !kv.ValidKey(string(*p)) {
		return errors.New("use a key without wildcards, such as app or app.web")
	}
	return nil
}

// filterBelow limits a filter to the keys below a prefix.
func filterBelow(prefix, pattern string) (string, error) {
	filter := kvclient.Below(prefix, pattern)
	if filter == "" && pattern != "" {
		return "", cli.Usagef("%s matches no key below --prefix %s: a filter names full keys, such as %s",
			pattern, prefix, keyfile.Join(prefix, pattern))
	}
	return filter, nil
}

// fileFlags control how import and diff read a file.
type fileFlags struct {
	keyfile.Options
	set       *pflag.FlagSet
	streamMax int64
}

func (o *fileFlags) add(cmd *cobra.Command) {
	fs := pflag.NewFlagSet("file", pflag.ContinueOnError)
	fs.Var(&o.Format, "format", "the file's format: "+strings.Join(keyfile.Formats(), ", ")+" (default: detected)")
	fs.BoolVar(&o.Flatten, "flatten", false, "store nested mappings and lists as dotted keys, such as db.hosts.0 (the default, unless the bucket has the parent key)")
	fs.Var(&o.InvalidKeys, "invalid-keys", "rename invalid keys (hosts[0] to hosts.0, a:b to a_b) or skip them, instead of refusing the file")
	fs.BoolVar(&o.SlashesToDots, "slashes-to-dots", false, "store /shop/color as shop.color, so that filters such as 'shop.>' match it")
	fs.StringSliceVar(&o.Profiles, "profile", nil, "read the documents of this Spring `PROFILE`, after those without a profile")
	fs.IntVar(&o.Document, "document", 0, "read only the `N`th YAML document or ConfigMap")
	fs.BoolVar(&o.Lenient, "lenient", false, "flatten, rename invalid keys, keep the last of duplicates, and read the active Spring profile")
	fs.Var((*prefixFlag)(&o.Prefix), "prefix", "add `PREFIX` and a dot to the file's keys, and ignore all keys outside PREFIX.>")
	fs.BoolVar(&o.Nested, "nested", false, "include the file's structure and types as the key PREFIX._shape, for export --nested")
	o.streamMax = streamBytesDefault
	fs.Var(cli.NewSize(&o.streamMax, math.MaxInt64), "max-input", "read at most this much from a pipe or a device; -1 for no limit (default 256MiB)")
	o.set = fs
	cmd.Flags().AddFlagSet(fs)
	register(cmd, "format", cobra.FixedCompletions(keyfile.Formats(), cobra.ShellCompDirectiveNoFileComp))
	register(cmd, "invalid-keys", cobra.FixedCompletions([]string{string(keyfile.Rename), string(keyfile.Skip)}, cobra.ShellCompDirectiveNoFileComp))
}

// given returns the name of one of these flags that the user gave, or "".
func (o *fileFlags) given() (name string) {
	o.set.VisitAll(func(f *pflag.Flag) {
		if f.Changed {
			name = f.Name
		}
	})
	return name
}

// readInput reads a file, or standard input for "-".
func (o *fileFlags) readInput(ctx context.Context, file string) ([]byte, error) {
	data, err := cli.ReadInput(ctx, file, o.streamMax)
	if errors.Is(err, cli.ErrInputLimit) {
		return nil, cli.WithHints(err, "nothing was changed; raise the limit with --max-input SIZE, or use a regular file")
	}
	return data, err
}

// read parses a file of keys and reports the parts that a bucket cannot represent.
func (o *fileFlags) read(ctx context.Context, file string) (*keyfile.File, error) {
	switch {
	case o.set.Changed("document") && o.Document < 1:
		return nil, cli.Usagef("invalid --document %d: the first is 1", o.Document)
	case o.Nested && (len(o.Profiles) > 0 || o.set.Changed("flatten") && !o.Flatten):
		return nil, cli.Usagef("--nested cannot be combined with --profile or --flatten=false")
	case o.Document > 0 && len(o.Profiles) > 0:
		return nil, cli.Usagef("--document cannot be combined with --profile")
	}
	data, err := o.readInput(ctx, file)
	if err != nil {
		return nil, err
	}
	o.Name = file
	if file == "-" {
		o.Name, file = "", "standard input"
	}
	o.FlattenNew = !o.set.Changed("flatten")
	f, err := keyfile.Read(data, o.Options)
	if err != nil {
		return nil, o.refused(err)
	}
	if o.Format == "" && f.Format != keyfile.YAML && f.Format != keyfile.JSON {
		fmt.Fprintf(cli.Stderr, "cleat: reading %s as --format %s\n", file, f.Format)
	}
	for _, note := range firstLines(f.Notes) {
		fmt.Fprintf(cli.Stderr, "cleat: warning: %s: %s\n", file, escape.Line(note))
	}
	for _, key := range f.Skipped {
		fmt.Fprintf(cli.Stderr, "cleat: warning: %s: skipped the invalid key %q\n", file, key)
	}
	return f, nil
}

// refused explains why the file that was read last is refused.
func (o *fileFlags) refused(err error) error {
	var hints []string
	if refusal, ok := errors.AsType[*keyfile.Refusal](err); ok {
		hints = project(refusal.Details(), escape.Line)
	}
	return &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s: %w", cmp.Or(o.Name, "standard input"), err), Hints: append(hints, "nothing was changed")}
}
