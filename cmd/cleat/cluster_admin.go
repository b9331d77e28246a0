package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/kv"
)

func (k *clusterCommand) stepDownCommand() *cobra.Command {
	var to string
	cmd := &cobra.Command{
		Use:   "step-down <bucket>",
		Short: "Transfer the leadership of a bucket, a stream or the meta group",
		Long: `Transfers the leadership of a bucket or stream to another server. The name "meta" selects the meta group, which
records the streams and their placement, and requires a user of the system account. No data is lost: writes in
flight are either acknowledged or retried by their clients.`,
		Example:           `  cleat cluster step-down CONFIG --to n2`,
		Args:              cli.Args("<bucket>"),
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clusterRun, args []string) error {
			if args[0] == metaName {
				m, err := r.cluster.StepDownMeta(ctx, to)
				if err != nil {
					return err
				}
				return r.showMoves([]clusterview.Transfer{m})
			}
			g, err := r.cluster.Group(ctx, args[0])
			if err != nil {
				return err
			}
			if g.Replicas == 1 {
				return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s has one replica, on %s, so no other server can lead it", kv.Label(g.Stream), g.Leader),
					Hints: []string{"add replicas: cleat kv edit " + args[0] + " --replicas 3"}}
			}
			m, err := r.cluster.StepDown(ctx, g, to)
			if err != nil {
				return err
			}
			return r.showMoves([]clusterview.Transfer{m})
		}),
	}
	cmd.Flags().StringVar(&to, "to", "", "the `SERVER` to make leader (default: the most up-to-date replica)")
	k.completeTo(cmd, "to")
	return cmd
}

func (r *clusterRun) showMoves(moves []clusterview.Transfer) error {
	if r.out.Structured() {
		return r.out.List(moves)
	}
	for _, m := range moves {
		r.out.Printf("%s now leads %s (was %s)\n", m.To, m.Title(), m.From)
	}
	return nil
}

func (k *clusterCommand) balanceCommand() *cobra.Command {
	var dry, replicas bool
	cmd := &cobra.Command{
		Use:   "balance",
		Short: "Distribute leaders or replicas evenly across the servers",
		Long: `Transfers leadership, one stream at a time, from servers that lead many buckets and streams to servers that lead
few, until no transfer would improve the balance. A user of the system account balances all accounts together. Any
other user balances their own account.

With --replicas it moves replicas instead, one at a time: first those that break a placement rule (unique_tag, placement
tags, the server tag !jetstream), then from fuller to emptier servers, by count and by bytes. A replica is removed only
after its successor has caught up. It is safe to interrupt the command and to run it again.`,
		Args: cli.Args(""),
		RunE: k.run(func(ctx context.Context, r *clusterRun, _ []string) error {
			if replicas {
				return r.balanceReplicas(ctx, dry)
			}
			return r.balance(ctx, dry)
		}),
	}
	cmd.Flags().BoolVar(&replicas, "replicas", false, "move replicas onto new or emptier servers")
	cmd.Flags().BoolVar(&dry, "dry-run", false, "show the plan without changing anything")
	return cmd
}

func (r *clusterRun) balance(ctx context.Context, dry bool) error {
	v, err := r.cluster.Fetch(ctx)
	if err != nil {
		return err
	}
	moves, err := r.cluster.Balance(ctx, v, dry)
	if err != nil {
		return errors.Join(err, r.showMoves(moves))
	}
	if r.out.Structured() {
		return r.out.List(moves)
	}
	switch {
	case len(moves) == 0:
		r.out.Printf("The leaders of %s are already balanced.\n", cli.Plural(len(v.Groups), "stream"))
		return nil
	case dry:
		for _, m := range moves {
			r.out.Printf("%s would lead %s (currently %s)\n", m.To, m.Title(), m.From)
		}
		return nil
	}
	return r.showMoves(moves)
}
