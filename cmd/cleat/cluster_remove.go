package main

import (
	"context"
	"fmt"
	"time"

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
	var wait time.Duration
	cmd := &cobra.Command{
		Use:   "remove <server>",
		Short: "Permanently remove a server from the cluster",
		Long: `Permanently removes a server. Its replicas are rebuilt on other servers where the placement rules allow it, and the
command waits for that for up to --wait. Turn the server off once "cleat cluster ok-to-stop SERVER --for-good" succeeds.
A removed server cannot rejoin with its data; with an empty data directory it joins as a new server.

The cluster refuses the removal if the server holds the only copy of some data, or if a bucket would lose its quorum,
unless you pass --accept-data-loss. Such buckets recover if the removed server is started again on its data directory.
Replacing a server needs no command: start one with the same name and an empty data directory.`,
		Example:           `  cleat cluster remove n3`,
		Args:              cli.Args("<server>"),
		ValidArgsFunction: k.completeServer,
		RunE: k.run(func(ctx context.Context, r *clusterRun, args []string) error {
			return r.removeServer(ctx, args[0], force, lose, wait)
		}),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "do not ask for confirmation")
	cmd.Flags().BoolVar(&lose, "accept-data-loss", false, "remove the server even if that loses data or a quorum")
	cmd.Flags().Var(cli.NewDuration(&wait, time.Minute), "wait", "wait this long for the replicas to be rebuilt on other servers")
	return cmd
}

func (r *clusterRun) removeServer(ctx context.Context, name string, force, lose bool, wait time.Duration) error {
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
	if err := r.cluster.Remove(ctx, v, name, lose); err != nil {
		return err
	}
	left, err := r.cluster.AwaitDrain(ctx, v, name, wait, func(n int) {
		if !r.out.Structured() {
			fmt.Fprintf(cli.Stderr, "Rebuilding %s of %s on other servers\n", cli.Plural(n, "replica"), name)
		}
	})
	if left.Needed > 0 && left.Rebuilding > 0 {
		return &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("server %s was removed, but is still needed for the quorum of %s", name, cli.Plural(left.Needed, "stream")),
			Hints: []string{"keep it running until its replicas have moved: cleat cluster peers"}}
	}
	if r.out.Structured() {
		return r.out.Object(removeRecord{name, true})
	}
	r.out.Printf("Server %s was removed from cluster %s\n", name, v.Name)
	switch {
	case err != nil:
		r.out.Printf("Its replicas are rebuilt in the background; follow that on another server.\n")
	case left.Rebuilding > 0:
		r.out.Printf("Still rebuilding %s in the background: %s\n", cli.Plural(left.Rebuilding, "replica"), r.Target.Command("cleat", "cluster", "status"))
	}
	if left.Unplaced > 0 {
		r.out.Printf("Cannot rebuild %s, for lack of a suitable server or a quorum: %s\n", cli.Plural(left.Unplaced, "replica"), r.Target.Command("cleat", "cluster", "check"))
	}
	if left.Rebuilding+left.Unplaced > 0 && v.Server(name).Online { // Its vote is still needed if another replica is behind.
		r.out.Printf("Before you turn it off, run: %s\n", r.Target.Command("cleat", "cluster", "ok-to-stop", name, "--for-good"))
	}
	return nil
}
