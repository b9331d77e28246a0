package main

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"strings"
	"unicode/utf8"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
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

func newImportCommand(k *kvCommand) *cobra.Command {
	var force, dry bool
	var prune string
	var input fileFlags
	cmd := &cobra.Command{
		Use:   "import <bucket> <file>",
		Short: "Import keys from a file, after a preview of the changes",
		Long: `Imports keys from a file, or from standard input if the file is "-". It previews the changes and asks for confirmation.

The format is detected from the file's name and content; --format overrides it:

  yaml, toml   nested values become dotted keys, unless the bucket has a key with the parent's name
  json         an object, which may have comments; nested values need --flatten
  env          a .env file; variables are not expanded
  properties   a Java .properties file; variables are not expanded
  csv          two columns, or a header row with key, value and optionally encoding
  consul       the output of "consul kv export"
  etcd         the output of "etcdctl get --prefix '' -w json"
  configmap    the data and binaryData of Kubernetes ConfigMaps; other manifests are skipped

A file that is invalid or ambiguous is refused, and nothing changes. The refusal lists every problem and the flag that
resolves it. Each key is written with compare-and-swap: a key that another client changed after the preview is left
alone and reported.`,
		Example: `  cleat kv import CONFIG config.yaml
  cleat kv import CONFIG values.yaml --prune 'app.>' --dry-run
  consul kv export | cleat kv import CONFIG - --slashes-to-dots --invalid-keys rename --force`,
		Args: cli.Args("<bucket> <file>"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 0 {
				return nil, cobra.ShellCompDirectiveDefault
			}
			return k.completeBuckets(cmd, args, prefix)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if prune != "" && !kv.ValidPattern(prune) {
				return fmt.Errorf("--prune: %w", kvclient.Explain(jetstream.ErrInvalidKey, args[0], prune))
			}
			file, err := input.read(ctx, args[1])
			if err != nil {
				return err
			}
			entries, err := r.Entries(ctx, args[0], ">", true)
			if err != nil {
				return err
			}
			if err := file.CheckParents(kvclient.Values(entries)); err != nil {
				return input.refused(err)
			}
			if prune != "" {
				if err := r.RequireAll(ctx, args[0], prune, "--prune"); err != nil {
					return err
				}
			}
			for _, key := range file.Skipped { // It is in the file, so it must not be pruned.
				delete(entries, key)
			}
			changes, leased := kvclient.PlanImport(entries, file.Keys, prune)
			if problems, err := r.ExceededLimits(ctx, args[0], changes); err != nil {
				return err
			} else if len(problems) > 0 {
				return &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the import exceeds a size limit"), Hints: append(firstLines(problems), "nothing was changed")}
			}
			if len(leased) > 0 {
				note("--prune keeps the keys of leases, sessions and locks: " + strings.Join(firstLines(leased), ", "))
			}
			untouched := kvclient.Values(entries)
			for _, change := range changes {
				delete(untouched, change.Key)
			}
			if stale := file.StaleElements(untouched); len(stale) > 0 {
				note("warning: the bucket keeps list elements that the file lacks; delete them with --prune: " + strings.Join(firstLines(stale), ", "))
			}
			for _, renaming := range file.Renamed {
				if text := fmt.Sprintf("renamed %q to %s", renaming.From, renaming.To); r.out.Structured() {
					note(text)
				} else {
					r.out.Printf("%s\n", text)
				}
			}
			if !r.out.Structured() {
				showPlan(r, changes, len(file.Keys))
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
			if natskv.Conflict(err) {
				text = "changed by another client after the preview"
			} else if first == nil && !errors.Is(err, kvclient.ErrNotPruned) {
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
