package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/apply"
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
	host := apply.Host{Bucket: f.Bucket, Exec: h.command(), Retry: h.retry, Notify: note}
	return host.OnChange(ctx, f)
}
