package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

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

type importOptions struct {
	input      fileFlags
	prune      string
	force, dry bool

	enclosing string // the key of the shape of which the file is a section
	separate  bool   // the file gets a shape of its own, because the enclosing one cannot be changed
}

func newImportCommand(k *kvCommand) *cobra.Command {
	o := new(importOptions)
	cmd := &cobra.Command{
		Use:   "import <bucket> <file>",
		Short: "Import keys from a file, after a preview of the changes",
		Long: `Imports keys from a file, or from standard input if the file is "-". It previews the changes and asks for confirmation.

The format is detected from the file's name and content; --format overrides it:

  yaml, toml   nested values become dotted keys, unless the bucket has a key with the parent's name
  json         the same; it may have comments
  ini          sections become prefixes
  env          a .env file; variables are not expanded
  properties   a Java .properties file; variables are not expanded
  csv          two columns, or a header row with key, value and optionally encoding
  consul       the output of "consul kv export"
  etcd         the output of "etcdctl get --prefix '' -w json"
  configmap    the data and binaryData of Kubernetes ConfigMaps; other manifests are skipped

A file that is invalid or ambiguous is refused, and nothing changes. The refusal lists every problem and the flag that
resolves it.

An import of up to 1,000 changes is one transaction. If another client changes one of its keys after the preview, or
creates one that --prune would delete, nothing changes and the exit code is 4. An import that cannot be a transaction
says so before it writes.`,
		Example: `  cleat kv import CONFIG config.yaml
  cleat kv import CONFIG app.yaml --prefix app --nested --prune 'app.>' --dry-run
  consul kv export | cleat kv import CONFIG - --slashes-to-dots --invalid-keys rename --force`,
		Args: cli.Args("<bucket> <file>"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return k.completeBuckets(cmd, args, prefix)
		},
		RunE: k.run(o.run),
	}
	o.input.add(cmd)
	f := cmd.Flags()
	f.BoolVarP(&o.force, "force", "f", false, "act without confirmation")
	f.BoolVar(&o.dry, "dry-run", false, "preview the changes without making them")
	f.StringVar(&o.prune, "prune", "", "delete keys that match `KEY` and are not in the file")
	return cmd
}

func (o *importOptions) run(ctx context.Context, r *clientRun, args []string) error {
	bucket := args[0]
	if o.prune != "" && !kv.ValidPattern(o.prune) {
		return fmt.Errorf("--prune: %w", kvclient.Explain(jetstream.ErrInvalidKey, bucket, o.prune))
	}
	file, err := o.input.read(ctx, args[1])
	if err != nil {
		return err
	}
	err = o.importFile(ctx, r, bucket, file)
	if errors.Is(err, kvclient.ErrEnclosingShape) {
		if err := r.out.Flush(); err != nil { // The warning belongs between the two previews.
			return err
		}
		o.separateShape(err)
		err = o.importFile(ctx, r, bucket, file) // It previews and asks again.
	}
	return err
}

func (o *importOptions) separateShape(reason error) {
	note(fmt.Sprintf("warning: the section gets a shape of its own, because the import cannot change %s: %v", o.enclosing, reason))
	o.enclosing, o.separate = "", true
}

func (o *importOptions) importFile(ctx context.Context, r *clientRun, bucket string, file *keyfile.File) error {
	plan, err := o.plan(ctx, r, bucket, file)
	if err != nil {
		return err
	}
	for _, renaming := range file.Renamed {
		if text := fmt.Sprintf("renamed %q to %s", renaming.From, renaming.To); r.out.Structured() {
			note(text)
		} else {
			r.out.Printf("%s\n", text)
		}
	}
	if !r.out.Structured() {
		showPlan(r, plan.Changes, plan.Wanted)
	}
	if err = o.apply(ctx, r, bucket, plan); errors.Is(err, kvclient.ErrNotAtomic) {
		err = o.apply(ctx, r, bucket, plan) // It warns and asks again.
	}
	return err
}

func (o *importOptions) plan(ctx context.Context, r *clientRun, bucket string, file *keyfile.File) (*kvclient.Import, error) {
	scope := keyfile.Join(o.input.Prefix, ">")
	entries, err := r.Entries(ctx, bucket, scope, true)
	if err != nil {
		return nil, err
	}
	prune, err := filterBelow(o.input.Prefix, o.prune)
	if err != nil {
		note("warning: nothing is pruned, because " + err.Error())
	} else if prune != "" {
		if err := r.RequireAll(ctx, bucket, prune, "--prune"); err != nil {
			return nil, err
		}
	}
	for _, key := range file.Skipped { // It is in the file, so it must not be pruned.
		delete(entries, keyfile.Join(o.input.Prefix, key))
	}
	wanted, err := o.wanted(ctx, r, bucket, file, entries, prune)
	if err != nil {
		return nil, err
	}
	plan, err := r.NewImport(ctx, bucket, scope, entries, wanted, prune)
	if err != nil {
		return nil, err
	}
	existing, leftover := kvclient.Values(entries), kvclient.Values(entries)
	for _, change := range plan.Changes {
		delete(leftover, change.Key)
	}
	maps.DeleteFunc(leftover, func(key string, _ []byte) bool { return wanted[key] != nil })
	if o.input.Nested {
		existing = leftover // A value may become a mapping if its key is pruned.
	}
	if err := file.CheckParents(existing); err != nil {
		return nil, o.input.refused(err)
	}
	if problems := plan.ExceededLimits(); len(problems) > 0 && o.enclosing != "" && strings.HasPrefix(problems[0], o.enclosing+":") {
		o.separateShape(errors.New("it would exceed a size limit"))
		return o.plan(ctx, r, bucket, file)
	} else if len(problems) > 0 {
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the import exceeds a size limit"),
			Hints: append(firstLines(problems), "nothing was changed")}
	}
	noteKeys("--prune keeps the keys of leases, sessions and locks", plan.Leased)
	if o.input.Nested {
		noteKeys("warning: an export also has these keys, which the file lacks; delete them with --prune", slices.Sorted(maps.Keys(leftover)))
	} else {
		noteKeys("warning: the bucket keeps list elements that the file lacks; delete them with --prune", file.StaleElements(leftover))
	}
	return plan, nil
}

// wanted returns the keys of the file, with its shape in the right place. If that is an enclosing shape, it adds the
// shape's entry to entries.
func (o *importOptions) wanted(ctx context.Context, r *clientRun, bucket string, file *keyfile.File,
	entries map[string]jetstream.KeyValueEntry, prune string) (wanted keyfile.Keys, err error) {
	scope, own := keyfile.Join(o.input.Prefix, ">"), keyfile.Join(o.input.Prefix, keyfile.ShapeKey)
	existing := kvclient.Values(entries)
	shapes := existing.Shapes()
	maps.DeleteFunc(shapes, func(key string, _ []byte) bool { return key != own && prune != "" && subject.Match(prune, key) })
	var outer jetstream.KeyValueEntry
	if !o.separate {
		if outer, err = o.input.enclosingShape(ctx, kvclient.ShapeSearch{Client: r.Client, Bucket: bucket}, existing); err != nil {
			return nil, err
		}
	}
	if outer != nil {
		shapes[outer.Key()] = outer.Value()
	}
	if !o.input.Nested {
		if key := shapes.Covering(scope); key != "" && file.Keys[own] == nil {
			note("warning: " + key + " describes an earlier file; to update it for export --nested, pass --nested")
		}
		if err := shapes.CheckTypes(file.Keys); err != nil {
			note("warning: " + err.Error())
		}
		return file.Keys, nil
	}
	wanted, err = file.Keys.PlaceShape(o.input.Prefix, shapes)
	if outer == nil {
		return wanted, err
	}
	o.enclosing = outer.Key()
	if err != nil {
		o.separateShape(err)
		return o.wanted(ctx, r, bucket, file, entries, prune)
	}
	entries[o.enclosing] = outer
	if wanted.Incomplete(scope) != "" {
		note("warning: exports keep waiting, because " + o.enclosing + " records an incomplete import or rollback of more than this section")
	}
	return wanted, nil
}

func (o *importOptions) apply(ctx context.Context, r *clientRun, bucket string, plan *kvclient.Import) error {
	if plan.NotAtomic != "" {
		if err := r.out.Flush(); err != nil { // The warning must not scroll away above a long preview.
			return err
		}
		note("warning: this import is not atomic, so readers may see a part of it: " + plan.NotAtomic)
		if plan.Guarded() {
			note("exports keep their files until it is complete, unless they run cleat 0.6 or older")
		}
	}
	if o.dry || len(plan.Changes) == 0 {
		return reportImport(r, bucket, plan.Changes, nil)
	}
	question := fmt.Sprintf("Change %s of bucket %s?", cli.Plural(len(plan.Changes), "key"), bucket)
	if err := r.confirm(ctx, o.force, question, "Skipping import"); err != nil {
		return err
	}
	results, err := plan.Apply(ctx)
	if results == nil {
		return err
	}
	return cmp.Or(err, reportImport(r, bucket, plan.Changes, results))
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
		if keyfile.Outline(c.Key, c.After) != nil {
			values = []string{"the file's names, order and types"}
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
	var failed, unknown []string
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
			if errors.Is(err, jetstream.ErrKeyRevisionMismatch) {
				text = "changed by another client after the preview"
			} else if natskv.Classify(err) == natskv.ClassConflict {
				text = "a key of the import was changed by another client after the preview"
			} else if first == nil && !errors.Is(err, kvclient.ErrSkipped) {
				first = kvclient.Explain(err, bucket, c.Key)
			}
			records[i].Error = &text
			if results[i].Unknown() {
				text = "outcome unknown: " + text
				unknown = append(unknown, c.Key+": "+text)
			} else {
				failed = append(failed, c.Key+": "+text)
			}
		} else if results[i].Revision > 0 {
			records[i].Revision = &results[i].Revision
		}
	}
	if r.out.Structured() {
		if err := r.out.List(records); err != nil {
			return err
		}
	}
	if len(failed)+len(unknown) == 0 {
		return nil
	}
	code := cli.ExitConflict
	if first != nil {
		code = cli.ExitCode(first)
	}
	var counts []string
	if len(unknown) > 0 {
		code, counts = cli.ExitUnavailable, []string{"the outcome is unknown for " + cli.Plural(len(unknown), "key")}
	}
	if len(failed) > 0 {
		counts = append(counts, fmt.Sprintf("%d of %s not changed", len(failed), cli.Plural(len(changes), "key")))
	}
	return &cli.Error{Code: code, Err: errors.New(strings.Join(counts, "; ")),
		Hints: append(firstLines(append(unknown, failed...)), "run the import again to see the remaining changes")}
}
