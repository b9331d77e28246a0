package main

import (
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
