package main

import (
	"context"
	"fmt"
	"slices"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

func (k *clusterCommand) upgradeCommand() *cobra.Command {
	cmd := cli.Group(&cobra.Command{
		Use:   "upgrade",
		Short: "Show or finalize a rolling upgrade",
		Long: `The format of a cluster's commands and files rises when its last server is upgraded, which ends any rollback.
Servers started with --hold-format (or CLEAT_HOLD_FORMAT=true) keep the earlier format until you finalize the upgrade.`,
	})
	status := &cobra.Command{
		Use:   "status",
		Short: "Show the cluster's format, and the features that need a newer one",
		Args:  cli.Args(""),
		RunE: k.run(func(ctx context.Context, r *clusterRun, _ []string) error {
			status, err := r.cluster.UpgradeStatus(ctx)
			if err != nil {
				return err
			}
			return r.showUpgrade(status)
		}),
	}
	var force bool
	finalize := &cobra.Command{
		Use:   "finalize",
		Short: "Finish an upgrade held by --hold-format; rollback is no longer possible",
		Long: `Raises the format although servers were started with --hold-format. Every server must be upgraded and reachable.
Afterward no server can be rolled back. This command requires a user of the system account; without one, restart
each server without --hold-format instead.`,
		Args: cli.Args(""),
		RunE: k.run(func(ctx context.Context, r *clusterRun, _ []string) error {
			if err := r.confirm(ctx, force, "Finalize the upgrade and give up rollback", "Nothing was changed"); err != nil {
				return err
			}
			status, err := r.cluster.FinalizeUpgrade(ctx)
			if err != nil {
				return err
			}
			return r.showUpgrade(status)
		}),
	}
	finalize.Flags().BoolVarP(&force, "force", "f", false, "do not ask for confirmation")
	cmd.AddCommand(status, finalize)
	return cmd
}

func (r *clusterRun) showUpgrade(s *api.UpgradeStatus) error {
	if r.out.Structured() {
		return r.out.Object(s)
	}
	format := func(n int) string {
		if n == 0 {
			return "unknown"
		}
		return strconv.Itoa(n)
	}
	switch {
	case s.Format >= s.Latest:
		r.out.Printf("Format %d is active. The upgrade is complete, and rollback is not possible to builds with an older format.\n", s.Format)
	case slices.ContainsFunc(s.Servers, func(one api.ServerFormat) bool { return one.Held }):
		r.out.Printf("Format %s is held; this build supports %d. Rollback is possible until the upgrade is finalized.\n", format(s.Format), s.Latest)
	default:
		r.out.Printf("Format %s is active. It rises to %d when the last server is upgraded, which ends rollback.\n", format(s.Format), s.Latest)
	}
	r.out.Printf("\nServers:\n")
	for _, one := range s.Servers {
		line := fmt.Sprintf("  %s: supports format %s", one.Name, format(one.Supported))
		if one.Held {
			line += ", started with --hold-format"
		}
		if !one.Online {
			line += ", unreachable"
		}
		r.out.Printf("%s\n", line)
	}
	if len(s.Inactive) > 0 {
		r.out.Printf("\nInactive until format %d:\n", s.Latest)
	}
	for _, name := range s.Inactive {
		r.out.Printf("  %s\n", name)
	}
	return nil
}
