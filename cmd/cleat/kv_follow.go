package main

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// addDebounceFlag adds --debounce to `kv watch` or `kv export`. with names the flag that --debounce requires, for the
// help text.
func addDebounceFlag(cmd *cobra.Command, d *time.Duration, with string) {
	cmd.Flags().Var(cli.NewDuration(d, 250*time.Millisecond), "debounce", "with "+with+", wait until the keys have been unchanged for this long")
}

func checkDebounce(cmd *cobra.Command, d time.Duration, with string, enabled bool) error {
	switch {
	case !enabled && cmd.Flags().Changed("debounce"):
		return cli.Usagef("--debounce requires %s", with)
	case d < 0 || d > time.Hour:
		return cli.Usagef("--debounce must be between 0s and 1h")
	}
	return nil
}

// execOnChange runs a shell command after each burst of changes.
func execOnChange(ctx context.Context, f *kvclient.Follower, h hook) error {
	return h.during(ctx, func(ctx context.Context, trigger func(...string)) error {
		return f.OnChange(ctx, func(revision uint64) {
			trigger("CLEAT_BUCKET="+f.Bucket, "CLEAT_REVISION="+strconv.FormatUint(revision, 10))
		})
	})
}

// exportOnChange exports the keys to a file, and rewrites the file whenever they change. command may be empty.
func exportOnChange(ctx context.Context, f *kvclient.Follower, format keyfile.Format, file, command string) error {
	return hook{line: command, retry: true}.during(ctx, func(ctx context.Context, trigger func(...string)) error {
		return keepExported(ctx, f, format, file, func(revision uint64) {
			trigger("CLEAT_BUCKET="+f.Bucket, "CLEAT_REVISION="+strconv.FormatUint(revision, 10), "CLEAT_FILE="+file)
		})
	})
}

// keepExported calls replaced after each replacement of the file. The first export always counts, because an earlier
// process may have ended before it could act on the file.
func keepExported(ctx context.Context, f *kvclient.Follower, format keyfile.Format, file string, replaced func(revision uint64)) error {
	first := true
	return f.OnSnapshot(ctx, func(keys keyfile.Keys, revision uint64) error {
		data, omitted, err := marshalKeys(keys, format)
		if err != nil {
			return err
		}
		changed, err := keyfile.Replace(file, data, func(err error) { note("warning: " + err.Error()) })
		if err != nil || !changed && !first {
			return err
		}
		first = false
		fmt.Fprintf(cli.Stderr, "%s of %s written to %s\n", cli.Plural(len(keys), "key"), f.Bucket, file)
		if len(omitted) > 0 {
			note("warning: the export omits keys whose names or values the file format cannot represent: " + strings.Join(firstLines(omitted), ", "))
		}
		warnOfEscapes(keys, format)
		replaced(revision)
		return nil
	})
}
