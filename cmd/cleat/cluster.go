package main

import (
	"context"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/monitor"
)

// clusterCommand is what the cluster commands share.
type clusterCommand struct{ client }

// newClusterCommand is `cleat cluster`: the commands that inspect and manage a cluster.
func newClusterCommand(options *cli.Options) *cobra.Command {
	k := &clusterCommand{client{options: options, format: cli.Table}}
	cmd := cli.Group(&cobra.Command{
		Use:   "cluster",
		Short: "Inspect and manage a cluster",
		Long: `Shows the servers of a cluster and the placement of replicas, and transfers leadership.

A user of the system account sees all accounts and can change the cluster's membership. Any other user sees the
servers and the streams of their own account.`,
		Example: `  cleat cluster status --user sys --password sys
  cleat cluster peers CONFIG
  cleat cluster step-down CONFIG --to n2
  cleat cluster check --servers 3 || alert`,
	})
	k.addOutputFlag(cmd)
	cmd.AddCommand(k.statusCommand(), k.peersCommand(), k.stepDownCommand(), k.removeCommand(), k.balanceCommand(), k.checkCommand(), k.okToStopCommand(), k.recoverCommand(), k.newHistoryCommand(), k.resolveCommand(), k.upgradeCommand())
	return cmd
}

// clusterRun is one run of a cluster command.
type clusterRun struct {
	*clientRun
	cluster clusterview.Client
}

func (k *clusterCommand) run(do func(ctx context.Context, r *clusterRun, args []string) error) func(*cobra.Command, []string) error {
	return k.client.run(func(ctx context.Context, r *clientRun, args []string) error {
		r.Tolerate(monitor.CheckSubject)
		r.Conn.Movable = false // The operator may be examining a server that is cut off.
		return do(ctx, &clusterRun{r, clusterview.Client{Client: r.Client}}, args)
	})
}

// completeServer completes the name of a server.
func (k *clusterCommand) completeServer(_ *cobra.Command, args []string, prefix string) ([]string, cobra.ShellCompDirective) {
	if len(args) > 0 {
		return nil, cobra.ShellCompDirectiveNoFileComp
	}
	return k.completeServers(prefix)
}

func (k *clusterCommand) completeServers(prefix string) ([]string, cobra.ShellCompDirective) {
	return k.complete(prefix, func(ctx context.Context, c kvclient.Client) []string {
		v, err := clusterview.Client{Client: c}.Fetch(ctx)
		if err != nil {
			return nil
		}
		var names []string
		for _, s := range v.Servers {
			names = append(names, s.Name)
		}
		return names
	})
}

// completeTo adds the completion of a flag that names a server.
func (k *clusterCommand) completeTo(cmd *cobra.Command, flag string) {
	register(cmd, flag, func(_ *cobra.Command, _ []string, prefix string) ([]string, cobra.ShellCompDirective) {
		return k.completeServers(prefix)
	})
}
