package main

import (
	"fmt"
	"os"
	"os/signal"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/setup/preflight"
	"github.com/cleatkv/cleat/internal/cli/setup/rollout"
	"github.com/cleatkv/cleat/internal/sys/child"
)

// newSetupCommand holds the commands that the generated scripts call. Scripts outlive the version that wrote them, so
// these flags and outputs must stay.
func newSetupCommand() *cobra.Command {
	cmd := cli.Group(&cobra.Command{Use: "setup", Short: "Commands for apply.sh and install.sh", Hidden: true, Annotations: offline})
	cmd.AddCommand(newApplyCommand(), newPreflightCommand(), &cobra.Command{
		Use:                "server [options]",
		Short:              "Run cleat server with the environment of its systemd unit",
		DisableFlagParsing: true,
		RunE: func(_ *cobra.Command, args []string) error {
			if err := preflight.EnterServerUnit(); err != nil {
				return err
			}
			if code := serverMain("cleat", args); code != 0 {
				return &cli.Error{Code: code}
			}
			return nil
		},
	})
	return cmd
}

func newApplyCommand() *cobra.Command {
	r := rollout.Rollout{Out: os.Stdout, Log: os.Stderr}
	var seconds int32
	cmd := &cobra.Command{
		Use:         "apply <directory> [host...]",
		Short:       "Check the hosts, and install the files of cleat init on one at a time",
		Example:     "  cleat setup apply prod n3.example.com",
		Annotations: offline,
		Args:        cli.Args("<directory> [host...]"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if seconds <= 0 {
				return cli.Usagef("--timeout must be at least 1")
			}
			r.Dir, r.Only, r.Timeout = args[0], args[1:], time.Duration(seconds)*time.Second
			ctx, stop := signal.NotifyContext(cmd.Context(), child.StopSignals...)
			defer stop()
			return scriptError("apply.sh", interrupted(ctx, r.Run(ctx)))
		},
	}
	cmd.SetHelpFunc(func(cmd *cobra.Command, _ []string) {
		fmt.Fprint(cmd.OutOrStdout(), "usage: apply.sh [OPTION...] [HOST...]\n", cmd.LocalFlags().FlagUsages())
	})
	f := cmd.Flags()
	f.BoolVar(&r.NewCluster, "new-cluster", false, "form a new, empty cluster")
	f.BoolVar(&r.QuorumLost, "quorum-lost", false, "install every host without waiting for the cluster in between")
	f.BoolVar(&r.Restart, "restart", false, "restart the servers even if a reload would do")
	f.BoolVar(&r.Overwrite, "overwrite", false, "install even if this directory does not descend from the installed one")
	f.BoolVar(&r.IgnoreBackup, "ignore-backup", false, "install even if a new backup target does not work")
	f.BoolVar(&r.AcceptMemoryLoss, clusterview.AcceptMemoryLossFlag[2:], false, "restart servers even if that empties memory buckets with one replica")
	f.Int32Var(&seconds, "timeout", 300, "the limit of each wait, in `SECONDS`")
	return cmd
}

func newPreflightCommand() *cobra.Command {
	c := preflight.Check{Warn: func(text string) { fmt.Fprintln(cli.Stderr, "install.sh: warning:", text) }}
	cmd := &cobra.Command{
		Use:         "check <installed> <staged>",
		Short:       "Check that this host can use the staged files, and print what install.sh needs to know",
		Example:     "  cleat setup check /etc/cleat /tmp/staged",
		Annotations: offline,
		Args:        cli.Args("<installed> <staged>"),
		RunE: func(cmd *cobra.Command, args []string) error {
			if err := preflight.EnterServerUnit(); err != nil {
				return err
			}
			c.Etc, c.Staged = args[0], args[1]
			found, err := c.Run(cmd.Context())
			if err != nil {
				return scriptError("install.sh", fmt.Errorf("nothing was installed: %w", err))
			}
			fmt.Fprintf(cmd.OutOrStdout(), "standalone=%t new_backup=%t\n", found.Standalone, found.NewBackup)
			return nil
		},
	}
	f := cmd.Flags()
	f.BoolVar(&c.NewCluster, "new-cluster", false, "require a data directory that can form a new cluster")
	f.BoolVar(&c.Overwrite, "overwrite", false, "do not check the ancestry")
	f.StringVar(&c.Cluster, "cluster", "", "the `ID` of the running cluster")
	f.StringVar(&c.BackupAge, "backup-age", "", "whether the backup target is `new|known` to the cluster")
	f.BoolVar(&c.Checked, "checked", false, "do not probe the backup target again")
	return cmd
}

// scriptError prints an error under the name of the script that the operator has run. The exit code is always 1,
// because the scripts give other codes their own meanings.
func scriptError(script string, err error) error {
	if err == nil {
		return nil
	}
	fmt.Fprintf(cli.Stderr, "%s: %v\n", script, err)
	return &cli.Error{Code: cli.ExitGeneral}
}
