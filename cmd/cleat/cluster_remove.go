package main

import (
	"context"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
)

// removeRecord is the structured output of `cleat cluster remove`.
type removeRecord struct {
	Server  string `json:"server"`
	Removed bool   `json:"removed"`
}

func (k *clusterCommand) removeCommand() *cobra.Command {
	var force, lose bool
	cmd := &cobra.Command{
		Use:   "remove <server>",
		Short: "Permanently remove a server from the cluster",
		Long: `Permanently removes a server. Its replicas are rebuilt on other servers, where a server without a replica is
available. A removed server cannot rejoin with its data; with an empty data directory it joins as a new server.

The removal is refused if the server holds the only copy of some data, or if a bucket would lose its quorum, unless
you pass --accept-data-loss. Replacing a server needs no command: start one with the same name and an empty data
directory.`,
		Args:              cli.Args("<server>"),
		ValidArgsFunction: k.completeServer,
		RunE: k.run(func(ctx context.Context, r *clusterRun, args []string) error {
			return r.removeServer(ctx, args[0], force, lose)
		}),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&lose, "accept-data-loss", false, "remove the server even if that loses data or a quorum")
	return cmd
}

func (r *clusterRun) removeServer(ctx context.Context, name string, force, lose bool) error {
	v, err := r.cluster.Fetch(ctx)
	if err != nil {
		return err
	}
	if err := v.CheckRemoval(name, lose); err != nil {
		return err
	}
	question := fmt.Sprintf("Permanently remove server %s from cluster %s", name, v.Name)
	if v.Server(name).Online {
		question = fmt.Sprintf("Server %s is running. Permanently remove it from cluster %s", name, v.Name)
	}
	if err := r.confirm(ctx, force, question, "Nothing was changed"); err != nil {
		return err
	}
	if err := r.cluster.Remove(ctx, v, name); err != nil {
		return err
	}
	if r.out.Structured() {
		return r.out.Object(removeRecord{name, true})
	}
	r.out.Printf("Server %s was removed from cluster %s\n", name, v.Name)
	return nil
}
