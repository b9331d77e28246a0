package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"maps"
	"slices"
	"strings"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/rogpeppe/go-internal/diff"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/export"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/subject"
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
			if flag := input.given(); file == "" && flag != "" {
				return cli.Usagef("--%s requires --file", flag)
			}
			pattern, err := filterBelow(input.Prefix, pattern)
			if err != nil {
				return err
			}
			entries, erased, err := entriesAt(ctx, r, args[0], pattern, &at)
			if err != nil {
				return err
			}
			name, before := file, kvclient.Values(entries)
			var after keyfile.Keys
			if file != "" {
				f, err := input.read(ctx, file)
				if err != nil {
					return err
				}
				if err := f.CheckParents(before); err != nil && !input.Nested {
					return input.refused(err)
				}
				after = f.Keys
				maps.DeleteFunc(after, func(key string, _ []byte) bool { return !subject.Match(pattern, key) })
				if input.Nested && after[keyfile.Join(input.Prefix, keyfile.ShapeKey)] != nil {
					outer, err := input.enclosingShape(ctx, kvclient.ShapeSearch{Client: r.Client, Bucket: args[0], At: &at}, before)
					if err != nil {
						return err
					}
					if outer != nil {
						before[outer.Key()] = outer.Value()
					}
					before, after = nestedSides(&export.Renderer{Filter: pattern, Prefix: input.Prefix, Format: f.Format, Nested: true}, before, after)
				}
			} else {
				var others map[string]jetstream.KeyValueEntry
				name = args[1]
				others, err = r.Entries(ctx, name, pattern, false)
				after = kvclient.Values(others)
			}
			if err != nil {
				return err
			}
			for _, bucket := range slices.Compact(slices.Clone(args)) {
				r.warnOfHiddenKeys(ctx, bucket, pattern)
			}
			for _, key := range erased { // Its old value is unknown, so it must not appear as added.
				delete(after, key)
			}
			n, err := showDiff(r.out, nameAt(args[0], &at), before, name, after)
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

// nestedSides returns a bucket's keys and those of a nested file, without the differences that an export in the file's
// format does not show. For example, TOML moves tables to the end, and JSON has one type for all numbers.
func nestedSides(r *export.Renderer, bucket, file keyfile.Keys) (before, after keyfile.Keys) {
	exported := func(keys keyfile.Keys) keyfile.Keys {
		c, err := r.Render(keys)
		if err != nil || r.Incomplete(keys) != nil {
			return nil
		}
		f, err := keyfile.Read(c.Data, keyfile.Options{Format: r.Format, Prefix: r.Prefix, Nested: true, Flatten: true})
		if err != nil {
			return nil
		}
		return f.Keys
	}
	a, b, own := exported(bucket), exported(file), keyfile.Join(r.Prefix, keyfile.ShapeKey)
	covering := bucket.Covering(keyfile.Join(r.Prefix, ">"))
	// A shape without any quotes may come from an import of this very file by 0.6, so they do not count as drift.
	if stored := keyfile.SectionOf(covering, bucket[covering], r.Prefix); stored != nil && bytes.Equal(stored, keyfile.WithoutQuotes(stored)) {
		quoted := b[own]
		file = maps.Clone(file)
		file[own] = keyfile.WithoutQuotes(file[own])
		b = exported(file)
		if !bytes.Equal(b[own], quoted) {
			note("warning: the quotes of placeholders are not compared, because " + covering + " records none; import the file again to keep them")
		}
	}
	if a != nil && maps.EqualFunc(a, b, bytes.Equal) {
		return keyfile.Keys{}, keyfile.Keys{}
	}
	before = maps.Clone(bucket)
	after, err := file.PlaceShape(r.Prefix, bucket.Shapes())
	if err != nil { // An import would give the section a shape of its own.
		after = maps.Clone(file)
		delete(before, covering)
	}
	same := func(key string, _ []byte) bool {
		if keyfile.IsShapeKey(key) {
			key = own
		} else if bucket[key] == nil || file[key] == nil {
			return false
		}
		return a[key] != nil && b[key] != nil && bytes.Equal(a[key], b[key])
	}
	maps.DeleteFunc(before, same)
	maps.DeleteFunc(after, same)
	return before, after
}

// readableSide is newSide for people, who get the outline of a shape.
func readableSide(key string, value []byte, there bool) *sideOf {
	if outline := keyfile.Outline(key, value); outline != nil {
		value = outline
	}
	return newSide(value, there)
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
			writeDiff(out, sideName(before, key, inA), readableSide(key, x, inA), sideName(after, key, inB), readableSide(key, y, inB))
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
