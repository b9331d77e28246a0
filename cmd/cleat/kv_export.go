package main

import (
	"cmp"
	"context"
	"fmt"
	"maps"
	"os"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

func newExportCommand(k *kvCommand) *cobra.Command {
	var file, command string
	var watch bool
	var chosen keyfile.Format
	var at kvclient.Moment
	var debounce time.Duration
	cmd := &cobra.Command{
		Use:   "export <bucket> [key]",
		Short: "Export keys and their values to a file",
		Long: `Exports keys and their latest values in a format that import reads back. The key may contain wildcards: 'users.>'.

The format is that of --format or -o, or the one that the name of --file implies, and otherwise YAML. Only YAML, JSON
and CSV can hold binary values.

With --watch it keeps the file current until it is interrupted. Each update is an atomic rename and contains whole
transactions only. During an outage the file keeps its last content.

With --exec it also runs a shell command at the start and after each replacement of the file. A failed run is retried
with backoff. The command gets CLEAT_BUCKET, CLEAT_REVISION and CLEAT_FILE.`,
		Example: `  cleat kv export CONFIG > config.yaml
  cleat kv export CONFIG 'app.>' --file app.json --watch --exec 'systemctl reload app'`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			format, err := exportFormat(chosen, r.out.Format, file)
			if err != nil {
				return err
			}
			r.warnOfHiddenKeys(ctx, args[0], patternOf(args))
			if watch {
				return exportOnChange(ctx, &kvclient.Follower{Client: r.Client, Bucket: args[0], Filter: patternOf(args),
					Debounce: debounce, Notify: note}, format, file, command)
			}
			entries, _, err := entriesAt(ctx, r, args[0], patternOf(args), &at)
			if err != nil {
				return err
			}
			if len(entries) == 0 && len(args) > 1 {
				note(fmt.Sprintf("warning: the export is empty, because no key of %s matches %s", args[0], args[1]))
			}
			if keys := kvclient.Temporary(entries); len(keys) > 0 {
				note("warning: an import makes these keys permanent, because an export has no leases or TTLs: " + strings.Join(firstLines(keys), ", "))
			}
			return r.export(args[0], kvclient.Values(entries), format, file)
		}),
	}
	cmd.Flags().StringVar(&file, "file", "", "write to `FILE`")
	cmd.Flags().Var(&chosen, "format", "the format: "+strings.Join(keyfile.WritableFormats(), ", "))
	register(cmd, "format", cobra.FixedCompletions(keyfile.WritableFormats(), cobra.ShellCompDirectiveNoFileComp))
	cmd.Flags().BoolVar(&watch, "watch", false, "keep the file current until interrupted")
	cmd.Flags().StringVar(&command, "exec", "", "with --watch, run this shell `COMMAND` after each replacement of the file")
	addDebounceFlag(cmd, &debounce, "--watch")
	addAtFlag(cmd, &at, "watch")
	cmd.PreRunE = func(cmd *cobra.Command, _ []string) error {
		switch execs := cmd.Flags().Changed("exec"); {
		case execs && !watch:
			return cli.Usagef("--exec requires --watch")
		case execs && strings.TrimSpace(command) == "":
			return cli.Usagef("--exec needs a command")
		case watch && file == "":
			return cli.Usagef("--watch requires --file")
		}
		return checkDebounce(cmd, debounce, "--watch", watch)
	}
	return cmd
}

// exportFormat chooses the format of an export from --format, -o and the file name.
func exportFormat(chosen keyfile.Format, output cli.Format, file string) (keyfile.Format, error) {
	var fromOutput keyfile.Format
	if output != cli.Table {
		fromOutput = keyfile.Format(output)
	}
	switch format := cmp.Or(chosen, fromOutput, keyfile.FormatOfName(file), keyfile.YAML); {
	case fromOutput != "" && fromOutput != format:
		return "", cli.Usagef("--format %s contradicts -o %s", chosen, output)
	case !slices.Contains(keyfile.WritableFormats(), string(format)):
		return "", cli.Usagef("export cannot write %s: use one of %s", format, strings.Join(keyfile.WritableFormats(), ", "))
	default:
		return format, nil
	}
}

// marshalKeys encodes an export. It removes the keys that the format cannot hold from keys, and returns their quoted names.
func marshalKeys(keys keyfile.Keys, format keyfile.Format) (data []byte, omitted []string, err error) {
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if !format.Holds(key, keys[key]) {
			omitted = append(omitted, strconv.Quote(key))
			delete(keys, key)
		}
	}
	data, err = keyfile.Marshal(keys, format)
	return data, omitted, err
}

// warnOfEscapes names the exported keys that a dotenv library may misread.
func warnOfEscapes(keys keyfile.Keys, format keyfile.Format) {
	if format == keyfile.Env {
		if escaped := keyfile.EscapedInEnv(keys); len(escaped) > 0 {
			note("warning: these values are escaped for a shell, and a dotenv library may keep the backslashes; use another format for it: " + strings.Join(escaped, ", "))
		}
	}
}

// export writes keys to a file, or to standard output if file is "". If the file format cannot hold some
// keys, it writes the other keys and then returns an error.
func (r *clientRun) export(bucket string, keys keyfile.Keys, format keyfile.Format, file string) error {
	data, omitted, err := marshalKeys(keys, format)
	if err != nil {
		return err
	}
	warnOfEscapes(keys, format)
	var nonstandard []string
	for _, key := range slices.Sorted(maps.Keys(keys)) {
		if !kv.ValidKey(key) {
			nonstandard = append(nonstandard, strconv.Quote(key))
		}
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
		return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("the export omits %s whose name or value %s cannot represent", cli.Plural(len(omitted), "key"), format),
			Hints: append(firstLines(omitted), "YAML and JSON hold any value, and a backup includes every key: cleat backup --help")}
	}
	return err
}

// warnOfHiddenKeys warns if the user's grants may hide keys from the result. It ignores errors, because the read itself
// reports them.
func (r *clientRun) warnOfHiddenKeys(ctx context.Context, bucket, pattern string) {
	if all, err := r.ReadsAll(ctx, bucket, pattern); !all && err == nil {
		note("warning: the result may be incomplete, because the user may not read all keys that match " + pattern + " in bucket " + bucket)
	}
}
