package main

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"os"
	"strconv"
	"strings"

	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/archive"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// valueSource is where the value of a write comes from: the argument, standard input for "-", --file or --dir.
type valueSource struct {
	file, dir  string
	exclude    excludeFlag
	include    includeFlag
	allowEmpty bool
}

func (v *valueSource) addFlag(fs *pflag.FlagSet) {
	fs.StringVar(&v.file, "file", "", "read the value from a `FILE`, - for standard input")
	fs.BoolVar(&v.allowEmpty, "allow-empty", false, "accept empty input")
}

// read returns the value, and what to echo of it: an argument as it is, of anything read nothing. arg
// is nil when there is no argument; then standard input is read, unless it is a terminal.
func (v *valueSource) read(ctx context.Context, arg *string) (value []byte, echo string, err error) {
	switch {
	case v.dir != "" && arg != nil:
		return nil, "", cli.Usagef("give the value as an argument or with --dir, not both")
	case v.dir != "":
		value, err = v.packDir(ctx)
		return value, "", err
	case v.file != "" && arg != nil:
		return nil, "", cli.Usagef("give the value as an argument or with --file, not both")
	case v.file != "" && v.file != "-":
		f, err := os.Open(v.file)
		if err != nil {
			return nil, "", err
		}
		defer f.Close()
		value, err = v.readInput(ctx, f, v.file)
		return value, "", err
	case arg != nil && *arg != "-" && v.allowEmpty:
		return nil, "", cli.Usagef("--allow-empty applies only to a value from standard input, --file or --dir")
	case arg != nil && *arg != "-":
		warnOfFileReference(*arg)
		return []byte(*arg), *arg, nil
	case arg == nil && v.file == "" && cli.IsTerminal(os.Stdin):
		e := cli.Usagef("required argument 'value' not provided")
		e.Hints = []string{`give it as an argument ("" is the empty value), use --file, or pass - to read standard input`}
		return nil, "", e
	}
	value, err = v.readInput(ctx, os.Stdin, "standard input")
	return value, "", err
}

// readInput refuses empty standard input and an empty pipe, because the command that feeds them may have failed.
func (v *valueSource) readInput(ctx context.Context, f *os.File, name string) ([]byte, error) {
	value, err := readValue(ctx, f, name)
	if err != nil || len(value) > 0 || v.allowEmpty {
		return value, err
	}
	info, err := f.Stat()
	piped := err != nil || info.Mode()&(os.ModeNamedPipe|os.ModeSocket) != 0
	if f == os.Stdin || name == "/dev/stdin" || piped {
		return nil, cli.Usagef("%s is empty, so nothing was written; to store the empty value, pass --allow-empty", name)
	}
	return value, nil
}

// same reports whether two values of this source have the same content.
func (v *valueSource) same(a, b []byte) bool {
	return bytes.Equal(a, b) || v.dir != "" && archive.Same(a, b)
}

// readValue reads a file, a device or a pipe, up to the largest value that a server can accept.
func readValue(ctx context.Context, f *os.File, name string) ([]byte, error) {
	const bytesMax = 64 << 20
	value, err := cli.ReadAtMost(ctx, f, name, bytesMax)
	if errors.Is(err, cli.ErrInputLimit) {
		return nil, cli.WithHints(fmt.Errorf("%s exceeds the limit of %d MiB for a value, so nothing was written", name, bytesMax>>20),
			"keep large files elsewhere, and store their URLs")
	}
	return value, err
}

// warnOfFileReference warns of a value such as @app.yaml, for which consul and curl would read the file.
func warnOfFileReference(value string) {
	if file, marked := strings.CutPrefix(value, "@"); marked {
		if info, err := os.Stat(file); err == nil && !info.IsDir() {
			note("warning: the value is the text " + value + "; to store the file's content, pass " + cli.Words("--file", file))
		}
	}
}

// argument is args[i], nil if there are fewer.
func argument(args []string, i int) *string {
	if i < len(args) {
		return &args[i]
	}
	return nil
}

// written is the result of put, create or update.
type written struct {
	value           []byte
	echo, operation string
	revision        uint64
}

// write stores a value and shows the result.
func (r *clientRun) write(ctx context.Context, bucket, key string, v *valueSource, arg *string,
	store func(*kvclient.Writer, []byte) (uint64, error)) error {
	w, err := r.storeValue(ctx, bucket, key, v, arg, store)
	if err != nil {
		return err
	}
	if r.out.Structured() {
		return r.out.Object(writeRecord{bucket, key, &w.revision, w.operation})
	}
	_, err = fmt.Fprintln(r.out, w.echo) // Like kv get, it keeps the lines of one value.
	return err
}

// storeValue opens the bucket, reads the value and stores it.
func (r *clientRun) storeValue(ctx context.Context, bucket, key string, v *valueSource, arg *string,
	store func(*kvclient.Writer, []byte) (uint64, error)) (written, error) {
	kv, err := r.Writable(ctx, bucket)
	if err != nil {
		return written{}, kvclient.Explain(err, bucket, key)
	}
	value, echo, err := v.read(ctx, arg)
	if err != nil {
		return written{}, err
	}
	revision, err := store(kv, value)
	operation := "PUT"
	switch {
	case errors.Is(err, kvclient.ErrUnchanged):
		operation = "NONE"
		note(fmt.Sprintf("nothing was written, because key %s has had this value since revision %d", key, revision))
	case err != nil && v.dir != "":
		return written{}, adviseOnDirSize(r.ExplainWrite(ctx, err, bucket, key), err, v.dir, len(value))
	case err != nil:
		return written{}, r.ExplainWrite(ctx, err, bucket, key)
	case len(value) == 0 && v.file != "" && !v.allowEmpty:
		note("warning: file " + v.file + " is empty, so key " + key + " now has an empty value")
	}
	if r.zeroTTL && err == nil {
		kv.WarnOfZeroTTL(ctx, key)
	}
	r.warnOfExtendedTTL(ctx, bucket)
	return written{value, echo, operation, revision}, nil
}

func (k *kvCommand) putCommand() *cobra.Command {
	var v valueSource
	var ifChanged bool
	var rollout rolloutFlags
	cmd := &cobra.Command{
		Use:        "put <bucket> <key> [value]",
		Short:      "Set the value of a key",
		SuggestFor: []string{"set"},
		Long: `Sets the value of a key.

Without a value, or with "-", the value is read from standard input. That and --file are limited to 64 MiB.
Empty standard input is refused without --allow-empty, because the command before the pipe may have failed.

--dir stores a directory as one gzipped tar, for export --dir. It keeps contents, names, empty directories and the
executable bit, leaves out .git, and refuses symbolic links and special files. Every reader of the key gets every file,
so it refuses one that git ignores, until --exclude or --include names it. If git ignores the whole directory, it refuses
only the files that just their owner may read. It warns of other private files.

--wait then waits as kv rollout does, but for this value only; with --if-changed, also if the key already had it. It
exits with 0 once all hosts have applied the value and the key has had no other since. It exits with 1 as soon as a host
fails, with 4 as soon as the key is deleted or gets another value, and with 5 if the time runs out. None of these undoes
the write.`,
		Example: `  cleat kv put CONFIG db.host db1
  cleat kv put CONFIG tls.ca --file ca.pem
  cleat kv put CONFIG rules --dir rules/ --exclude .env --if-changed --reports rollout --wait 2m`,
		Args:              cli.Args("<bucket> <key> [value]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			put := func(kv *kvclient.Writer, value []byte) (uint64, error) {
				if ifChanged {
					return kv.PutIfChanged(ctx, args[1], value, v.same)
				}
				return kv.Put(ctx, args[1], value)
			}
			if !rollout.waits {
				return r.write(ctx, args[0], args[1], &v, argument(args, 2), put)
			}
			return rollout.putAndWait(ctx, r, args[0], args[1], v.same, func() (written, error) {
				return r.storeValue(ctx, args[0], args[1], &v, argument(args, 2), put)
			})
		}),
	}
	v.addFlag(cmd.Flags())
	cmd.Flags().StringVar(&v.dir, "dir", "", "store a `DIRECTORY` as the value")
	v.exclude.add(cmd)
	cmd.Flags().Var(&v.include, "include", "with --dir, accept the private or ignored files that match this `PATTERN`; may be repeated")
	cmd.Flags().Lookup("allow-empty").Usage = "accept empty input, or a directory without files"
	cmd.Flags().BoolVar(&ifChanged, "if-changed", false, "write nothing if the key already has this value")
	rollout.add(cmd, "wait at most this long until all hosts have applied the value; needs --reports")
	k.addTTLFlag(cmd, keyTTLUsage)
	checkTTL := cmd.PreRunE
	cmd.PreRunE = func(cmd *cobra.Command, args []string) error {
		if err := rollout.checkForPut(cmd); err != nil {
			return err
		}
		switch dir := cmd.Flags().Changed("dir"); {
		case ifChanged && (k.ttl > 0 || k.lease != ""):
			return cli.Usagef("--if-changed cannot be combined with --ttl or --lease, because only a write sets them")
		case v.exclude != nil && !dir:
			return cli.Usagef("--exclude requires --dir")
		case v.include != nil && !dir:
			return cli.Usagef("--include requires --dir")
		case dir:
			return cmp.Or(checkDirFlag(cmd, v.dir, "file"), checkTTL(cmd, args))
		}
		return checkTTL(cmd, args)
	}
	return cmd
}

func (k *kvCommand) createCommand() *cobra.Command {
	var v valueSource
	cmd := &cobra.Command{
		Use:     "create <bucket> <key> [value]",
		Short:   "Set the value of a key only if the key does not exist or was deleted",
		Example: `  cleat kv create CONFIG db.host db1`,
		Args: func(cmd *cobra.Command, args []string) error {
			err := cli.Args("<bucket> <key> [value]")(cmd, args)
			if len(args) == 1 {
				return cli.WithHints(err, "to create a bucket: cleat kv add "+cli.Words(args[0]))
			}
			return err
		},
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			return r.write(ctx, args[0], args[1], &v, argument(args, 2),
				func(kv *kvclient.Writer, value []byte) (uint64, error) {
					return kv.Create(ctx, args[1], value)
				})
		}),
	}
	v.addFlag(cmd.Flags())
	k.addTTLFlag(cmd, keyTTLUsage)
	return cmd
}

func (k *kvCommand) updateCommand() *cobra.Command {
	var v valueSource
	const pattern = "<bucket> <key> <value> <revision>"
	cmd := &cobra.Command{
		Use:               "update " + pattern,
		Short:             "Set the value of a key if it is at the given revision (compare-and-swap)",
		Long:              "Sets the value of a key if the key is at the given revision (compare-and-swap).\n\nWith --file, omit the value argument.",
		Example:           `  cleat kv update CONFIG db.host db2 41`,
		ValidArgsFunction: k.completeKey,
		Args: func(cmd *cobra.Command, args []string) error {
			if v.file != "" {
				return endingInRevision("<bucket> <key> <revision>")(cmd, args)
			}
			return endingInRevision(pattern)(cmd, args)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			last := len(args) - 1
			revision, err := parseRevision(args[last])
			if err != nil {
				return err
			}
			return r.write(ctx, args[0], args[1], &v, argument(args[:last], 2),
				func(kv *kvclient.Writer, value []byte) (uint64, error) {
					return kv.Update(ctx, args[1], value, revision)
				})
		}),
	}
	v.addFlag(cmd.Flags())
	k.addTTLFlag(cmd, keyTTLUsage)
	return cmd
}

// endingInRevision is cli.Args, and the last argument must be a revision.
func endingInRevision(pattern string) cobra.PositionalArgs {
	return func(cmd *cobra.Command, args []string) error {
		if err := cli.Args(pattern)(cmd, args); err != nil {
			return err
		}
		if _, err := parseRevision(args[len(args)-1]); err != nil {
			return cli.Usagef("invalid revision %q: use a whole number", args[len(args)-1])
		}
		return nil
	}
}

func parseRevision(s string) (uint64, error) { return strconv.ParseUint(s, 10, 64) }

func (k *kvCommand) delCommand() *cobra.Command {
	var force bool
	cmd := &cobra.Command{
		Use:     "del <bucket> [key]",
		Aliases: []string{"rm", "delete"},
		Short:   "Delete a key, the keys that match a filter, or an entire bucket",
		Long: `Deletes a key, the keys that match a filter, or an entire bucket.

With a filter such as 'tmp.>' or 'users.*.session', it shows the number of matching keys and asks before the server
deletes them. Watchers see each delete. Keys that are written after the count are kept.`,
		Example: `  cleat kv del CONFIG db.host
  cleat kv del CONFIG 'tmp.>'`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			switch bucket := len(args) == 1; {
			case bucket && r.Message != "":
				return cli.Usagef("--message needs a key or a filter: a deleted bucket keeps no history")
			case bucket:
				return r.deleteBucket(ctx, args[0], force)
			case strings.ContainsAny(args[1], "*>"):
				return r.deleteKeys(ctx, args[0], args[1], force)
			}
			r.warnOfPrefix(args[0], args[1])
			return r.deleteKey(ctx, args[0], args[1], force)
		}),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "act without confirmation")
	return cmd
}

func (r *clientRun) deleteKey(ctx context.Context, bucket, key string, force bool) error {
	w, err := r.Writable(ctx, bucket)
	if err != nil {
		return kvclient.Explain(err, bucket, key)
	}
	if err := r.confirm(ctx, force, fmt.Sprintf("Delete key %s > %s?", bucket, key), "Skipping delete"); err != nil {
		return err
	}
	if err := w.Delete(ctx, key); err != nil {
		return r.ExplainWrite(ctx, err, bucket, key)
	}
	r.warnOfExtendedTTL(ctx, bucket)
	if r.out.Structured() {
		return r.out.Object(writeRecord{bucket, key, nil, "DELETE"})
	}
	return nil
}
