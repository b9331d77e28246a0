package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/cli/kvdiff"
	"github.com/cleatkv/cleat/internal/kv"
)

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

// fileDiffRecord is one entry that differs between a stored directory and a local one.
type fileDiffRecord struct {
	Key        string       `json:"key"`
	File       string       `json:"file"`
	Change     string       `json:"change"`
	Before     *sideOf      `json:"before"`
	After      *sideOf      `json:"after"`
	BeforeKind archive.Kind `json:"before_kind"`
	AfterKind  archive.Kind `json:"after_kind"`
}

func changeOf(existed, exists bool) string {
	switch {
	case !existed:
		return "create"
	case !exists:
		return "delete"
	}
	return "update"
}

type diffOptions struct {
	file, dir, pattern string
	exclude            excludeFlag
	other              string // the second bucket
	exitCode           bool
	at                 kvclient.Moment
	input              fileFlags
}

func newDiffCommand(k *kvCommand) *cobra.Command {
	o := &diffOptions{}
	cmd := &cobra.Command{
		Use:   "diff <bucket> [other]",
		Short: "Compare a bucket with another bucket or a file, or a key with a file or directory",
		Long: `Shows the changes that would make a bucket equal to another bucket, or with --file to a file in any format that
import reads. With --at, the first bucket is read as it was at that moment, and by default compared with its present.

With --format raw or --dir, the second argument is a key, whose value is compared with the file or the directory.`,
		Example: `  cleat kv diff CONFIG --at '10m ago'
  cleat kv diff STAGING PRODUCTION --key 'app.>'
  cleat kv diff CONFIG --file config.yaml --exit-code
  cleat kv diff CONFIG nginx.conf --format raw --file nginx.conf
  cleat kv diff CONFIG rules --dir rules/`,
		Args: cli.Args("<bucket> [other]"),
		ValidArgsFunction: func(cmd *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
			if len(args) > 1 {
				return nil, cobra.ShellCompDirectiveNoFileComp
			}
			return k.completeBuckets(cmd, nil, prefix)
		},
		PreRunE: o.prepare,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			n, err := o.compare(ctx, r, args[0])
			if err == nil && n > 0 && o.exitCode {
				err = &cli.Error{Code: cli.ExitGeneral}
			}
			return err
		}),
	}
	o.input.add(cmd)
	f := cmd.Flags()
	format := f.Lookup("format")
	format.Value, format.Usage = diffFormat{&o.input.Format}, format.Usage+", or raw for the value of one key"
	f.StringVar(&o.file, "file", "", "compare with a `FILE` of keys, - for standard input")
	f.StringVar(&o.dir, "dir", "", "compare a key that put --dir has stored with `DIRECTORY`")
	o.exclude.add(cmd)
	f.StringVar(&o.pattern, "key", ">", "compare only `KEY`, which may contain wildcards")
	f.BoolVar(&o.exitCode, "exit-code", false, "exit with 1 if there is a difference")
	addAtFlag(cmd, &o.at)
	return cmd
}

// diffFormat is the value of --format.
type diffFormat struct{ *keyfile.Format }

func (f diffFormat) Set(name string) error {
	if !strings.EqualFold(name, string(export.Raw)) {
		return f.Format.Set(name)
	}
	*f.Format = export.Raw
	return nil
}

func (o *diffOptions) prepare(cmd *cobra.Command, args []string) (err error) {
	if o.exclude != nil && !cmd.Flags().Changed("dir") {
		return cli.Usagef("--exclude requires --dir")
	}
	if cmd.Flags().Changed("dir") || o.input.Format == export.Raw {
		return o.prepareOneKey(cmd, args)
	}
	if o.at.Given() && len(args) == 1 && o.file == "" {
		args = append(args, args[0])
	}
	if (len(args) == 2) == (o.file != "") {
		err := cli.Usagef("compare with either another bucket or a --file")
		if o.file != "" {
			err.Hints = []string{"to compare one key with the file, add --format raw"}
		}
		return err
	}
	if flag := o.input.given(); o.file == "" && flag != "" {
		return cli.Usagef("--%s requires --file", flag)
	}
	o.other = args[len(args)-1]
	o.pattern, err = filterBelow(o.input.Prefix, o.pattern)
	return err
}

// prepareOneKey makes the pattern the key to compare with a raw file or a directory.
func (o *diffOptions) prepareOneKey(cmd *cobra.Command, args []string) error {
	given := cmd.Flags().Changed
	if len(args) == 2 {
		o.pattern = args[1]
	}
	var flag string // one that only a file of keys needs
	o.input.set.VisitAll(func(f *pflag.Flag) {
		if f.Changed && f.Name != "format" {
			flag = f.Name
		}
	})
	switch {
	case flag != "":
		return cli.Usagef("--%s cannot be combined with --format raw or --dir", flag)
	case len(args) == 2 && given("key"), !kv.ValidKey(o.pattern):
		return cli.Usagef("--format raw and --dir need one key after the bucket, without wildcards")
	case given("dir"):
		return checkDirFlag(cmd, o.dir, "file", "format")
	case o.file == "":
		return cli.Usagef("--format requires --file")
	}
	return nil
}

// compare prints the differences and returns their number.
func (o *diffOptions) compare(ctx context.Context, r *clientRun, bucket string) (int, error) {
	entries, erased, err := entriesAt(ctx, r, bucket, o.pattern, &o.at)
	if err != nil {
		return 0, err
	}
	name, before := nameAt(bucket, &o.at), kvclient.Values(entries)
	if o.dir != "" || o.input.Format == export.Raw {
		if err := r.RequireAll(ctx, bucket, o.pattern, "a diff"); err != nil {
			return 0, err
		} else if len(erased) > 0 {
			return 0, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("the value of key %s at that moment is unknown", o.pattern)}
		}
		stored := kvdiff.Side{Name: name + "/" + o.pattern}
		stored.Value, stored.Exists = before[o.pattern]
		if o.dir != "" {
			return o.compareDir(r.out, stored)
		}
		return o.compareRaw(ctx, r.out, stored)
	}
	var after keyfile.Keys
	otherName, buckets := o.file, []string{bucket}
	if o.file != "" {
		before, after, err = o.sidesOfFile(ctx, r, bucket, before)
	} else {
		otherName, buckets = o.other, append(buckets, o.other)
		namesake := entries[o.other]
		entries, err = r.Entries(ctx, o.other, o.pattern, false)
		if err != nil && (kvclient.BucketMissing(err) || !kv.ValidBucket(o.other)) && kv.ValidPattern(o.other) {
			return 0, o.adviseKey(ctx, r, bucket, namesake, err)
		}
		after = kvclient.Values(entries)
	}
	if err != nil {
		return 0, err
	}
	for _, bucket := range slices.Compact(buckets) {
		r.warnOfHiddenKeys(ctx, bucket, o.pattern)
	}
	for _, key := range erased { // Its old value is unknown, so it must not appear as added.
		delete(after, key)
	}
	return showDiff(r.out, name, before, otherName, after)
}

// adviseKey replaces the hints of an error about the second bucket, because other commands take a key in that place.
// namesake is the first bucket's key of that name, or nil.
func (o *diffOptions) adviseKey(ctx context.Context, r *clientRun, bucket string, namesake jetstream.KeyValueEntry, err error) error {
	at := "10m ago"
	if o.at.Given() {
		at = o.at.String()
	} else if namesake != nil {
		at = fmt.Sprint(namesake.Revision() - 1)
	}
	hints := []string{"the second argument is a bucket; to compare a key with its past: cleat kv diff " + cli.Words(bucket, "--key", o.other, "--at", at)}
	if near := r.SimilarBucket(ctx, o.other); near != "" && near != bucket {
		hints = slices.Insert(hints, 0, "did you mean "+near+"?")
	}
	return &cli.Error{Code: cli.ExitCode(err), Err: errors.New(err.Error()), Hints: hints}
}

func (o *diffOptions) sidesOfFile(ctx context.Context, r *clientRun, bucket string, stored keyfile.Keys) (before, after keyfile.Keys, err error) {
	f, err := o.input.read(ctx, o.file)
	if err != nil {
		return nil, nil, err
	}
	if err := f.CheckParents(stored); err != nil && !o.input.Nested {
		return nil, nil, o.input.refused(err)
	}
	search := kvclient.ShapeSearch{Client: r.Client, Bucket: bucket, At: &o.at}
	return kvdiff.KeyFile{Search: search, Filter: o.pattern, Options: o.input.Options}.Sides(ctx, stored, f)
}

func (o *diffOptions) compareRaw(ctx context.Context, out *cli.Printer, stored kvdiff.Side) (int, error) {
	data, err := o.input.readInput(ctx, o.file)
	if err != nil {
		return 0, err
	}
	var records []diffRecord
	if local := (kvdiff.Side{Name: o.file, Value: data, Exists: true}); !stored.Equal(local) {
		records = append(records, diffRecord{o.pattern, changeOf(stored.Exists, true), newSide(stored.Value, stored.Exists), newSide(data, true)})
		if !out.Structured() {
			kvdiff.Write(out, stored, local)
		}
	}
	return len(records), listIfStructured(out, records)
}

func (o *diffOptions) compareDir(out *cli.Printer, stored kvdiff.Side) (int, error) {
	before, err := stored.Tree()
	if err != nil {
		return 0, fmt.Errorf("%s: %w", stored.Name, err)
	}
	after, err := archive.Load(o.dir, o.exclude...)
	if err != nil {
		return 0, err
	}
	changes := kvdiff.Trees(before, after)
	if !out.Structured() {
		kvdiff.WriteFiles(out, stored.Name, o.dir, changes)
	}
	return len(changes), listIfStructured(out, project(changes, func(c kvdiff.FileChange) fileDiffRecord {
		existed, exists := c.Before.Kind != "", c.After.Kind != ""
		return fileDiffRecord{o.pattern, c.Name, changeOf(existed, exists), newSide(c.Before.Data, existed), newSide(c.After.Data, exists),
			c.Before.Kind, c.After.Kind}
	}))
}

// showDiff prints the differences and returns the number of keys that differ.
func showDiff(out *cli.Printer, aName string, a keyfile.Keys, bName string, b keyfile.Keys) (int, error) {
	var records []diffRecord
	for _, key := range kvdiff.Keys(a, b) {
		x, inA := a[key]
		y, inB := b[key]
		records = append(records, diffRecord{key, changeOf(inA, inB), newSide(x, inA), newSide(y, inB)})
		if !out.Structured() {
			kvdiff.Write(out, readableSide(aName, key, x, inA), readableSide(bName, key, y, inB))
		}
	}
	return len(records), listIfStructured(out, records)
}

// readableSide returns a value for people, who get the outline of a shape.
func readableSide(place, key string, value []byte, exists bool) kvdiff.Side {
	if outline := keyfile.Outline(key, value); outline != nil {
		value = outline
	}
	return kvdiff.Side{Name: place + "/" + key, Value: value, Exists: exists}
}

func listIfStructured(out *cli.Printer, records any) error {
	if !out.Structured() {
		return nil
	}
	return out.List(records)
}
