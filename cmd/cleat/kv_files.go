package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

// patternOf returns the optional argument after the bucket: a key, or a pattern of keys.
func patternOf(args []string) string {
	if p := argument(args, 1); p != nil && *p != "" {
		return *p
	}
	return ">"
}

func newExportCommand(k *kvCommand) *cobra.Command {
	var file string
	var watch bool
	var at kvclient.Moment
	var debounce time.Duration
	cmd := &cobra.Command{
		Use:   "export <bucket> [key]",
		Short: "Export keys and their values as YAML or JSON",
		Long: `Exports keys and their latest values as YAML, or as JSON with -o json. The key may contain wildcards: 'users.>'.

The output is one mapping from keys to values, which import reads back. A binary value is written as {base64: ...}.

With --watch it keeps the file current until it is interrupted. Each update is an atomic rename and contains whole
transactions only. During an outage the file keeps its last content.`,
		Example: `  cleat kv export CONFIG > config.yaml
  cleat kv export CONFIG 'app.>' --file app.json --watch`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			format, err := exportFormat(r.out.Format, file)
			if err != nil {
				return err
			}
			if watch {
				return exportOnChange(ctx, &kvclient.Follower{Client: r.Client, Bucket: args[0], Filter: patternOf(args),
					Debounce: debounce, Notify: note}, format, file)
			}
			entries, _, err := entriesAt(ctx, r, args[0], patternOf(args), &at)
			if err != nil {
				return err
			}
			return r.export(args[0], kvclient.Values(entries), format, file)
		}),
	}
	cmd.Flags().StringVar(&file, "file", "", "write to `FILE`, as JSON if its name ends in .json")
	cmd.Flags().BoolVar(&watch, "watch", false, "keep the file current until interrupted")
	addDebounceFlag(cmd, &debounce, "--watch")
	addAtFlag(cmd, &at, "watch")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		if watch && file == "" {
			return cli.Usagef("--watch requires --file")
		}
		return checkDebounce(cmd, debounce, "--watch", watch)
	}
	return cmd
}

// exportFormat chooses the format of an export from -o and the file name.
func exportFormat(f cli.Format, file string) (keyfile.Format, error) {
	switch named := keyfile.FormatOfName(file); {
	case f == cli.JSON, f == cli.Table && named == keyfile.JSON:
		return keyfile.JSON, nil
	case f == cli.Table && named != "" && named != keyfile.YAML:
		return "", cli.Usagef("export cannot write the %s format that the name %s implies; use a .yaml or .json file, or choose the format with -o", named, file)
	case f == cli.YAML, f == cli.Table:
		return keyfile.YAML, nil
	}
	return "", cli.Usagef("export writes yaml or json, not %s", f)
}

// export writes keys to a file, or to standard output if file is "". If the file format cannot represent some key
// names, it writes the other keys and then returns an error.
func (r *clientRun) export(bucket string, keys keyfile.Keys, format keyfile.Format, file string) error {
	var omitted, nonstandard []string
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if !keyfile.Storable(key) {
			omitted = append(omitted, strconv.Quote(key))
			delete(keys, key)
		} else if !kv.ValidKey(key) {
			nonstandard = append(nonstandard, strconv.Quote(key))
		}
	}
	data, err := keyfile.Marshal(keys, format)
	if err != nil {
		return err
	}
	if file == "" {
		_, err = r.out.Write(data)
	} else if err = os.WriteFile(file, data, 0o600); err == nil { // The values may be secrets.
		fmt.Fprintf(cli.Stderr, "%s of %s written to %s\n", cli.Plural(len(keys), "key"), bucket, file)
	}
	if len(nonstandard) > 0 {
		fmt.Fprintf(cli.Stderr, "cleat: warning: most clients reject these keys, so the export marks them as nonstandard: %s\n",
			strings.Join(firstLines(nonstandard), ", "))
	}
	if err == nil && len(omitted) > 0 {
		return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("the export omits %s because the file format cannot represent such key names", cli.Plural(len(omitted), "key")),
			Hints: append(firstLines(omitted), "a backup includes every key: cleat kv backup "+bucket+" DIRECTORY")}
	}
	return err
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

// changeRecord is one key that an import has changed, or would change.
type changeRecord struct {
	Bucket   string  `json:"bucket"`
	Key      string  `json:"key"`
	Change   string  `json:"change"`   // create, update or delete
	Revision *uint64 `json:"revision"` // null if nothing was written, and for a deletion
	Error    *string `json:"error"`    // null if the change succeeded, and for a dry run
	Before   *sideOf `json:"before"`   // null for a new key
	After    *sideOf `json:"after"`    // null for a deletion
}

func newImportCommand(k *kvCommand) *cobra.Command {
	var force, dry bool
	var prune string
	var input fileFlags
	cmd := &cobra.Command{
		Use:   "import <bucket> <file>",
		Short: "Import keys from a file, after a preview of the changes",
		Long: `Imports keys from a file, or from standard input if the file is "-". It previews the changes and asks for confirmation.

The format is detected from the file's name and content; --format overrides it:

  yaml, json   a mapping from keys to values, as export writes it; nested values need --flatten
  toml         tables become dotted keys; arrays need --flatten
  env          a .env file; variables are not expanded
  properties   a Java .properties file; variables are not expanded
  consul       the output of "consul kv export"
  etcd         the output of "etcdctl get --prefix '' -w json"
  configmap    the data and binaryData of Kubernetes ConfigMaps

A file that is invalid or ambiguous is rejected with the line and the cause, and nothing changes. Each key is written
with compare-and-swap: a key that another client changed after the preview is left alone and reported.`,
		Example: `  cleat kv import CONFIG config.yaml
  cleat kv import CONFIG values.yaml --flatten --prune 'app.>' --dry-run
  consul kv export | cleat kv import CONFIG - --force`,
		Args: cli.Args("<bucket> <file>"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return k.completeBuckets(cmd, args, prefix)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if prune != "" && !kv.ValidPattern(prune) {
				return cli.Usagef("invalid --prune %q: use a key or a pattern such as 'app.>'", prune)
			}
			wanted, err := input.read(ctx, args[1])
			if err != nil {
				return err
			}
			entries, err := r.Entries(ctx, args[0], ">", true)
			if err != nil {
				return err
			}
			changes := kvclient.PlanImport(entries, wanted, prune)
			if !r.out.Structured() {
				showPlan(r, changes, len(wanted))
			}
			if dry || len(changes) == 0 {
				return reportImport(r, args[0], changes, nil)
			}
			if err := r.confirm(ctx, force, fmt.Sprintf("Change %s of bucket %s?", cli.Plural(len(changes), "key"), args[0]), "Skipping import"); err != nil {
				return err
			}
			results, err := r.Apply(ctx, args[0], changes)
			return errors.Join(err, reportImport(r, args[0], changes, results))
		}),
	}
	input.add(cmd)
	f := cmd.Flags()
	f.BoolVarP(&force, "force", "f", false, "act without confirmation")
	f.BoolVar(&dry, "dry-run", false, "preview the changes without making them")
	f.StringVar(&prune, "prune", "", "delete keys that match `KEY` and are not in the file")
	return cmd
}

func showPlan(r *clientRun, changes []kvclient.Change, wanted int) {
	marks := map[string]string{"create": "+", "update": "~", "delete": "-"}
	counts := make(map[string]int)
	for _, c := range changes {
		counts[c.Kind()]++
		var values []string
		if c.Exists() {
			values = append(values, preview(c.Before.Value()))
		}
		if c.After != nil {
			values = append(values, preview(c.After))
		}
		r.out.Printf("%s %s: %s\n", marks[c.Kind()], c.Key, strings.Join(values, " -> "))
	}
	r.out.Printf("%d new, %d changed, %d deleted, %d equal\n",
		counts["create"], counts["update"], counts["delete"], wanted-counts["create"]-counts["update"])
}

// previewMax is the number of characters of a value that a preview shows.
const previewMax = 120

// preview quotes a value, so that whitespace and empty values are visible.
func preview(value []byte) string {
	switch {
	case !utf8.Valid(value):
		return "binary (" + cli.Plural(len(value), "byte") + ")"
	case utf8.RuneCount(value) > previewMax:
		return fmt.Sprintf("%.*q... (%s)", previewMax, value, cli.Plural(len(value), "byte"))
	}
	return strconv.Quote(string(value))
}

// reportImport reports the outcome of an import, or only its plan if results is nil.
func reportImport(r *clientRun, bucket string, changes []kvclient.Change, results []kvclient.ChangeResult) error {
	records := make([]changeRecord, len(changes))
	var failed []string
	var first error
	for i, c := range changes {
		records[i] = changeRecord{Bucket: bucket, Key: c.Key, Change: c.Kind(), After: newSide(c.After, c.After != nil)}
		if c.Exists() {
			records[i].Before = newSide(c.Before.Value(), true)
		}
		if results == nil {
			continue
		}
		if err := results[i].Err; err != nil {
			text := err.Error()
			if cli.IsWrongSequence(err) {
				text = "changed by another client after the preview"
			} else if first == nil {
				first = kvclient.Explain(err, bucket, c.Key)
			}
			records[i].Error = &text
			failed = append(failed, c.Key+": "+text)
		} else if results[i].Revision > 0 {
			records[i].Revision = &results[i].Revision
		}
	}
	if r.out.Structured() {
		if err := r.out.List(records); err != nil {
			return err
		}
	}
	if len(failed) == 0 {
		return nil
	}
	code := cli.ExitConflict
	if first != nil {
		code = cli.ExitCode(first)
	}
	return &cli.Error{Code: code, Err: fmt.Errorf("%d of %s not changed", len(failed), cli.Plural(len(changes), "key")),
		Hints: append(firstLines(failed), "run the import again to see the remaining changes")}
}

// diffRecord is one key that differs between the two sides of a diff. A side that lacks the key is null.
type diffRecord struct {
	Key    string  `json:"key"`
	Change string  `json:"change"` // create, update or delete: the change that turns the first side into the second
	Before *sideOf `json:"before"`
	After  *sideOf `json:"after"`
}

type sideOf struct {
	Length   int    `json:"length"`
	Encoding string `json:"encoding"`
	Value    string `json:"value"`
}

func newSide(value []byte, there bool) *sideOf {
	if !there {
		return nil
	}
	text, encoding := cli.Encoded(value)
	return &sideOf{len(value), encoding, text}
}

func newDiffCommand(k *kvCommand) *cobra.Command {
	var file, pattern string
	var exitCode bool
	var at kvclient.Moment
	var input fileFlags
	cmd := &cobra.Command{
		Use:   "diff <bucket> [other]",
		Short: "Compare a bucket with another bucket or a file",
		Long: `Shows the changes that would make a bucket equal to another bucket, or with --file to a file in any format that
import reads. With --at, the first bucket is read as it was at that moment, and by default compared with its present.`,
		Example: `  cleat kv diff CONFIG --at '10m ago'
  cleat kv diff STAGING PRODUCTION --key 'app.>'
  cleat kv diff CONFIG --file config.yaml --exit-code`,
		Args: cli.Args("<bucket> [other]"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 1 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return k.completeBuckets(cmd, nil, prefix)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if at.Given() && len(args) == 1 && file == "" {
				args = append(args, args[0])
			}
			if (len(args) == 2) == (file != "") {
				return cli.Usagef("compare with either another bucket or a --file")
			}
			if file == "" && (input.Format != "" || input.Flatten) {
				return cli.Usagef("--format and --flatten require --file")
			}
			entries, erased, err := entriesAt(ctx, r, args[0], pattern, &at)
			if err != nil {
				return err
			}
			name := file
			var after keyfile.Keys
			if file != "" {
				after, err = input.read(ctx, file)
				maps.DeleteFunc(after, func(key string, _ []byte) bool { return !kv.Matches(pattern, key) })
			} else {
				var others map[string]jetstream.KeyValueEntry
				name = args[1]
				others, err = r.Entries(ctx, name, pattern, false)
				after = kvclient.Values(others)
			}
			if err != nil {
				return err
			}
			for _, key := range erased { // Its old value is unknown, so it must not appear as added.
				delete(after, key)
			}
			n, err := showDiff(r.out, nameAt(args[0], &at), kvclient.Values(entries), name, after)
			if err == nil && n > 0 && exitCode {
				err = &cli.Error{Code: cli.ExitGeneral}
			}
			return err
		}),
	}
	input.add(cmd)
	f := cmd.Flags()
	f.StringVar(&file, "file", "", "compare with a `FILE` of keys, - for standard input")
	f.StringVar(&pattern, "key", ">", "compare only `KEY`, which may contain wildcards")
	f.BoolVar(&exitCode, "exit-code", false, "exit with 1 if there is a difference")
	addAtFlag(cmd, &at)
	return cmd
}

// showDiff prints the differences and returns the number of keys that differ.
func showDiff(out *cli.Printer, before string, a keyfile.Keys, after string, b keyfile.Keys) (int, error) {
	all := maps.Clone(a)
	maps.Copy(all, b)
	records := []diffRecord{}
	for _, key := range slices.Sorted(maps.Keys(all)) {
		x, inA := a[key]
		y, inB := b[key]
		if inA && inB && bytes.Equal(x, y) {
			continue
		}
		c := diffRecord{Key: key, Change: "update", Before: newSide(x, inA), After: newSide(y, inB)}
		switch {
		case !inA:
			c.Change = "create"
		case !inB:
			c.Change = "delete"
		}
		records = append(records, c)
		if !out.Structured() {
			writeDiff(out, sideName(before, key, inA), c.Before, sideName(after, key, inB), c.After)
		}
	}
	if out.Structured() {
		return len(records), out.List(records)
	}
	return len(records), nil
}

func sideName(place, key string, there bool) string {
	if !there {
		return "/dev/null" // The name that diff tools use for a missing file.
	}
	return place + "/" + key
}

// writeDiff writes the difference of one key as diff -u does.
func writeDiff(w io.Writer, aName string, a *sideOf, bName string, b *sideOf) {
	text := func(s *sideOf) ([]byte, bool) {
		switch {
		case s == nil:
			return nil, true
		case s.Encoding != "text":
			return nil, false
		case s.Value != "" && !strings.HasSuffix(s.Value, "\n"):
			return []byte(s.Value + "\n"), true
		}
		return []byte(s.Value), true
	}
	x, xText := text(a)
	y, yText := text(b)
	d := []byte(nil)
	if xText && yText {
		d = diff.Diff(aName, x, bName, y)
	}
	if d == nil { // The values are binary, or differ only by being empty or by a final line break.
		fmt.Fprintf(w, "diff %s %s\n--- %s\n+++ %s\nValues differ: %s, %s\n", aName, bName, aName, bName, sizeOf(a), sizeOf(b))
		return
	}
	fmt.Fprintf(w, "%s", d)
}

func sizeOf(s *sideOf) string {
	if s == nil {
		return "none"
	}
	return cli.Plural(s.Length, "byte")
}
