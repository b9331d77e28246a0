package main

import (
	"context"
	"fmt"
	"os"
	"os/signal"
	"strconv"
	"strings"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/sys/child"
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

// execOnChange runs a shell command after each burst of changes. A stop signal lets a running command finish.
func execOnChange(ctx context.Context, f *kvclient.Follower, line string) error {
	ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
	defer stop()
	return interrupted(ctx, f.OnChange(ctx, func(revision uint64) {
		defer context.AfterFunc(ctx, stop)() // A second SIGTERM ends this process.
		cmd := child.Shell(line)
		cmd.Stdout, cmd.Stderr = os.Stdout, os.Stderr
		cmd.Env = append(cmd.Environ(), "CLEAT_BUCKET="+f.Bucket, "CLEAT_REVISION="+strconv.FormatUint(revision, 10))
		if err := cmd.Run(); err != nil && ctx.Err() == nil {
			note(fmt.Sprintf("the command failed, and runs again after the next change: %v", err))
		}
	}))
}

// exportOnChange exports the keys to a file, and rewrites the file whenever they change.
func exportOnChange(ctx context.Context, f *kvclient.Follower, format keyfile.Format, file string) error {
	ctx, stop := signal.NotifyContext(ctx, child.StopSignals...)
	defer stop()
	first := true
	return interrupted(ctx, f.OnSnapshot(ctx, func(keys keyfile.Keys, _ uint64) error {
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
		return nil
	}))
}
