package main

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io"
	"maps"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

// writersMax is how many keys an import writes at a time: those that wait together share a sync.
const writersMax = 32

// entriesOf reads the last entries of the keys that match, by key; with markers those of deleted keys, too.
func entriesOf(ctx context.Context, r *clientRun, bucket, pattern string, markers bool) (map[string]jetstream.KeyValueEntry, error) {
	b, err := r.JS.KeyValue(ctx, bucket)
	if err != nil {
		return nil, kvclient.Explain(err, bucket, pattern)
	}
	var opts []jetstream.WatchOpt
	if !markers {
		opts = append(opts, jetstream.IgnoreDeletes())
	}
	w, err := b.Watch(ctx, pattern, opts...)
	if err != nil {
		return nil, kvclient.Explain(err, bucket, pattern)
	}
	found := make(map[string]jetstream.KeyValueEntry)
	err = r.ReadInitial(ctx, w, func(e jetstream.KeyValueEntry) error {
		found[e.Key()] = e
		return nil
	})
	return found, kvclient.Explain(err, bucket, pattern)
}

// patternOf is the optional argument i: a key, or a pattern of keys.
func patternOf(args []string, i int) string {
	if p := argument(args, i); p != nil && *p != "" {
		return *p
	}
	return ">"
}

func valuesOf(entries map[string]jetstream.KeyValueEntry) cli.Keys {
	keys := make(cli.Keys, len(entries))
	for key, e := range entries { // order: into a map
		if e.Operation() == jetstream.KeyValuePut {
			keys[key] = e.Value()
		}
	}
	return keys
}

func newExportCommand(k *kvCommand) *cobra.Command {
	var file string
	cmd := &cobra.Command{
		Use:   "export <bucket> [key]",
		Short: "Writes keys and their values to a file, as YAML or JSON",
		Long: `Writes keys and their last values to a file, as YAML, or with -o json as JSON. A key may hold wildcards: 'users.>'.

The file is one mapping from keys to values. A value that is no text is written as {base64: ...}.`,
		Example: `  cleat kv export CONFIG > config.yaml
  cleat kv export CONFIG 'app.>' --file app.json`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			format, err := fileFormat(r.out.Format, file)
			if err != nil {
				return err
			}
			entries, err := entriesOf(ctx, r, args[0], patternOf(args, 1), false)
			if err != nil {
				return err
			}
			if file == "" {
				return cli.WriteKeys(r.out, valuesOf(entries), format)
			}
			var b bytes.Buffer
			if err := cli.WriteKeys(&b, valuesOf(entries), format); err != nil {
				return err
			}
			if err := os.WriteFile(file, b.Bytes(), 0o600); err != nil { // There may be secrets in it.
				return err
			}
			fmt.Fprintf(os.Stderr, "%s of %s written to %s\n", cli.Plural(len(entries), "key"), args[0], file)
			return nil
		}),
	}
	cmd.Flags().StringVar(&file, "file", "", "write to `FILE`, as JSON if its name ends so")
	return cmd
}

// fileFormat is that of a file to write.
func fileFormat(f cli.Format, file string) (cli.Format, error) {
	switch {
	case f == cli.Table && strings.EqualFold(filepath.Ext(file), ".json"):
		return cli.JSON, nil
	case f == cli.Table:
		return cli.YAML, nil
	case f == cli.JSON, f == cli.YAML:
		return f, nil
	}
	return "", cli.Usagef("a file of keys is yaml or json, not %s", f)
}

// readKeys reads a file of keys; "-" is standard input.
func readKeys(ctx context.Context, file string) (cli.Keys, error) {
	var data []byte
	var err error
	if file == "-" {
		file = "standard input"
		data, err = cli.ReadAll(ctx, os.Stdin)
	} else {
		data, err = os.ReadFile(file)
	}
	if err != nil {
		return nil, err
	}
	keys, err := cli.ReadKeys(data)
	if err != nil {
		return nil, &cli.Error{Code: cli.ExitUsage, Err: fmt.Errorf("%s: %w", file, err), Hints: []string{"nothing was changed"}}
	}
	return keys, nil
}

// keyChange is one key that an import changes.
type keyChange struct {
	key    string
	before jetstream.KeyValueEntry // nil: there was none
	after  []byte                  // nil: it is deleted
}

func (c *keyChange) there() bool {
	return c.before != nil && c.before.Operation() == jetstream.KeyValuePut
}

func (c *keyChange) what() string {
	switch {
	case c.after == nil:
		return "delete"
	case c.there():
		return "update"
	}
	return "create"
}

// write makes the change if the key is still as it was when the change was planned.
func (c *keyChange) write(ctx context.Context, b jetstream.KeyValue) (uint64, error) {
	var revision uint64
	if c.before != nil {
		revision = c.before.Revision()
	}
	if c.after == nil {
		return 0, b.Delete(ctx, c.key, jetstream.LastRevision(revision))
	}
	return b.Update(ctx, c.key, c.after, revision)
}

// changeRecord is one key that an import has changed, or would change.
type changeRecord struct {
	Bucket   string  `json:"bucket"`
	Key      string  `json:"key"`
	Change   string  `json:"change"`   // create, update or delete
	Revision *uint64 `json:"revision"` // null if nothing was written, and for a deletion
	Error    *string `json:"error"`    // why it was not made; null if it was, and of a dry run
}

// planImport compares a file with a bucket. What matches prune and is not in the file is deleted.
func planImport(entries map[string]jetstream.KeyValueEntry, wanted cli.Keys, prune string) []keyChange {
	var changes []keyChange
	for key, value := range wanted { // order: sorted below
		c := keyChange{key, entries[key], value}
		if value == nil {
			c.after = []byte{}
		}
		if !c.there() || !bytes.Equal(c.before.Value(), value) {
			changes = append(changes, c)
		}
	}
	for key, e := range entries { // order: sorted below
		c := keyChange{key, e, nil}
		if _, keep := wanted[key]; !keep && c.there() && prune != "" && kv.Matches(prune, key) {
			changes = append(changes, c)
		}
	}
	slices.SortFunc(changes, func(a, b keyChange) int { return strings.Compare(a.key, b.key) })
	return changes
}

func newImportCommand(k *kvCommand) *cobra.Command {
	var force, dry bool
	var prune string
	cmd := &cobra.Command{
		Use:   "import <bucket> <file>",
		Short: "Stores the keys of a file, after it has shown what changes",
		Long: `Stores the keys of a file that export wrote, or somebody else: a mapping from keys to values, in YAML or JSON. The file - is standard
input. It shows first what would change, and asks.

Each key is changed only if it is still as it was then. What somebody else has changed meanwhile stays, and is reported.`,
		Example: `  cleat kv import CONFIG config.yaml
  cleat kv import CONFIG config.yaml --prune 'app.>' --dry-run`,
		Args: cli.Args("<bucket> <file>"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return k.completeBuckets(cmd, args, prefix)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if prune != "" && !kv.ValidPattern(prune) {
				return cli.Usagef("invalid --prune %q: it is a key, or a pattern such as 'app.>'", prune)
			}
			wanted, err := readKeys(ctx, args[1])
			if err != nil {
				return err
			}
			entries, err := entriesOf(ctx, r, args[0], ">", true)
			if err != nil {
				return err
			}
			changes := planImport(entries, wanted, prune)
			if !r.out.Structured() {
				showPlan(r, changes, len(wanted))
			}
			if dry || len(changes) == 0 {
				return reportImport(r, args[0], changes, nil)
			}
			if err := r.confirm(ctx, force, fmt.Sprintf("Change %s of bucket %s?", cli.Plural(len(changes), "key"), args[0]), "Skipping import"); err != nil {
				return err
			}
			results, err := makeChanges(ctx, r, args[0], changes)
			return errors.Join(err, reportImport(r, args[0], changes, results))
		}),
	}
	f := cmd.Flags()
	f.BoolVarP(&force, "force", "f", false, "act without confirmation")
	f.BoolVar(&dry, "dry-run", false, "show what would change, and change nothing")
	f.StringVar(&prune, "prune", "", "delete keys that match `KEY` and are not in the file")
	return cmd
}

func showPlan(r *clientRun, changes []keyChange, wanted int) {
	marks := map[string]string{"create": "+", "update": "~", "delete": "-"}
	counts := make(map[string]int)
	for _, c := range changes {
		counts[c.what()]++
		r.out.Printf("%s %s\n", marks[c.what()], c.key)
	}
	r.out.Printf("%d new, %d changed, %d deleted, %d equal\n",
		counts["create"], counts["update"], counts["delete"], wanted-counts["create"]-counts["update"])
}

// changeResult is what came of one change.
type changeResult struct {
	revision uint64
	err      error
}

// makeChanges writes several keys at a time. The error is one that concerns all; those of single keys are in the results.
func makeChanges(ctx context.Context, r *clientRun, bucket string, changes []keyChange) ([]changeResult, error) {
	b, err := r.JS.KeyValue(ctx, bucket)
	if err != nil {
		return nil, kvclient.Explain(err, bucket, "")
	}
	results := make([]changeResult, len(changes))
	next := make(chan int)
	var writers sync.WaitGroup
	for range min(writersMax, len(changes)) {
		writers.Go(func() {
			for i := range next {
				results[i].revision, results[i].err = changes[i].write(ctx, b)
			}
		})
	}
	for i := range changes {
		next <- i
	}
	close(next)
	writers.Wait()
	return results, nil
}

// reportImport says what came of an import; without results there was none.
func reportImport(r *clientRun, bucket string, changes []keyChange, results []changeResult) error {
	records := make([]changeRecord, len(changes))
	var failed []string
	var first error
	for i, c := range changes {
		records[i] = changeRecord{Bucket: bucket, Key: c.key, Change: c.what()}
		if results == nil {
			continue
		}
		if err := results[i].err; err != nil {
			text := err.Error()
			if cli.IsWrongSequence(err) {
				text = "changed by somebody else meanwhile"
			} else if first == nil {
				first = kvclient.Explain(err, bucket, c.key)
			}
			records[i].Error = &text
			failed = append(failed, c.key+": "+text)
		} else if results[i].revision > 0 {
			records[i].Revision = &results[i].revision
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
	shown := failed[:min(len(failed), problemsShown)]
	if more := len(failed) - len(shown); more > 0 {
		shown = append(shown[:len(shown):len(shown)], fmt.Sprintf("and %d more: -o json lists all", more))
	}
	return &cli.Error{Code: code, Err: fmt.Errorf("%d of %s not changed", len(failed), cli.Plural(len(changes), "key")),
		Hints: append(shown, "import again to see what is left to do")}
}

// diffRecord is one key that differs between two places. A side that does not have it is null.
type diffRecord struct {
	Key    string  `json:"key"`
	Change string  `json:"change"` // create, update or delete: what makes the first place like the second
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
	cmd := &cobra.Command{
		Use:   "diff <bucket> [other]",
		Short: "Shows how a bucket differs from another one, or from a file",
		Long: `Shows how a bucket differs from another bucket, or with --file from a file that export wrote: what would have to change in the
bucket to make it the same.`,
		Example: `  cleat kv diff STAGING PRODUCTION --key 'app.>'
  cleat kv diff CONFIG --file config.yaml --exit-code`,
		Args: cli.Args("<bucket> [other]"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 1 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return k.completeBuckets(cmd, nil, prefix)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if (len(args) == 2) == (file != "") {
				return cli.Usagef("name another bucket, or a file with --file")
			}
			entries, err := entriesOf(ctx, r, args[0], pattern, false)
			if err != nil {
				return err
			}
			name := file
			var after cli.Keys
			if file != "" {
				after, err = readKeys(ctx, file)
				maps.DeleteFunc(after, func(key string, _ []byte) bool { return !kv.Matches(pattern, key) })
			} else {
				var others map[string]jetstream.KeyValueEntry
				name = args[1]
				others, err = entriesOf(ctx, r, name, pattern, false)
				after = valuesOf(others)
			}
			if err != nil {
				return err
			}
			n, err := showDiff(r.out, args[0], valuesOf(entries), name, after)
			if err == nil && n > 0 && exitCode {
				err = &cli.Error{Code: cli.ExitGeneral}
			}
			return err
		}),
	}
	f := cmd.Flags()
	f.StringVar(&file, "file", "", "compare with a `FILE` of keys, - for standard input")
	f.StringVar(&pattern, "key", ">", "compare only `KEY`, which may have wildcards")
	f.BoolVar(&exitCode, "exit-code", false, "exit with 1 if there is a difference")
	return cmd
}

// showDiff writes what differs and returns how many keys do.
func showDiff(out *cli.Printer, before string, a cli.Keys, after string, b cli.Keys) (int, error) {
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
		return "/dev/null" // As every tool that reads differences knows it.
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
	if d == nil { // Bytes, or no difference that shows as lines: an empty value, or a line break at its end.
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
