package main

import (
	"context"
	"errors"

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
	moves := []clusterview.ReplicaMove{}
	err = r.cluster.BalanceReplicas(ctx, v, dry, func(m clusterview.ReplicaMove) {
		if moves = append(moves, m); !r.out.Structured() {
			r.out.Printf("%s a replica of %s from %s to %s (%s, reason: %s)\n", verb, m.Title(), m.From, m.To, cli.Bytes(m.Bytes), m.Reason)
			_ = r.out.Flush() // The final flush reports a write error.
		}
	})
	switch {
	case r.out.Structured():
		return errors.Join(err, r.out.List(moves))
	case err != nil:
		return err
	case len(moves) == 0:
		r.out.Printf("The replicas of %s are already balanced.\n", cli.Plural(len(v.Groups), "stream"))
	case !dry:
		r.out.Printf("Moved %s. To balance the leaders too, run: %s\n", cli.Plural(len(moves), "replica"), r.Target.Command("cleat", "cluster", "balance"))
	}
	return nil
}

// showRisks lists the streams that one server or zone can take down.
func (r *clusterRun) showRisks(risks []clusterview.Risk) {
	for _, risk := range risks[:min(len(risks), problemsShown)] {
		r.out.Printf("  at risk: %s\n", risk.Text)
	}
	if more := len(risks) - problemsShown; more > 0 {
		r.out.Printf("  and %d more at risk; -o json lists all\n", more)
	}
}
