package main

import (
	"context"
	"errors"
	"fmt"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
)

// balanceReplicas is `cleat cluster balance --replicas`. Text output reports each move when it is complete.
func (r *clusterRun) balanceReplicas(ctx context.Context, dry bool) error {
	v, err := r.cluster.Fetch(ctx)
	if err != nil {
		return err
	}
	verb := "Moved"
	if dry {
		verb = "Would move"
	}
	moves, stuck := []clusterview.ReplicaMove{}, 0
	err = r.cluster.BalanceReplicas(ctx, v, dry, func(m clusterview.ReplicaMove) {
		moves = append(moves, m)
		if !r.out.Structured() {
			r.out.Printf("%s a replica of %s from %s to %s (%s, reason: %s)\n", verb, m.Title(), m.From, m.To, cli.Bytes(m.Bytes), m.Reason)
			_ = r.out.Flush() // The final flush reports a write error.
		}
	}, func(m clusterview.ReplicaMove) {
		stuck++
		if stuck <= problemsShown {
			fmt.Fprintf(cli.Stderr, "Cannot move the replica of %s off %s: no other server satisfies its placement, or it is degraded or moving\n",
				m.Title(), m.From)
		}
	})
	switch {
	case r.out.Structured():
		return errors.Join(err, r.out.List(moves))
	case err != nil:
		return err
	case stuck > 0:
		r.out.Printf("%s %s. Left %s on servers whose tags do not allow them.\n", verb, cli.Plural(len(moves), "replica"), cli.Plural(stuck, "replica"))
	case len(moves) == 0:
		r.out.Printf("The replicas of %s are already balanced.\n", cli.Plural(len(v.Groups), "stream"))
	case !dry:
		r.out.Printf("Moved %s. To balance the leaders too, run: %s\n", cli.Plural(len(moves), "replica"), r.Target.Command("cleat", "cluster", "balance"))
	}
	return nil
}

// showRisks lists the streams that would become unavailable if a single server or zone failed.
func (r *clusterRun) showRisks(risks []clusterview.Risk) {
	for _, risk := range risks[:min(len(risks), problemsShown)] {
		r.out.Printf("  at risk: %s\n", risk.Text)
	}
	if more := len(risks) - problemsShown; more > 0 {
		r.out.Printf("  and %d more at risk; -o json lists all\n", more)
	}
}
