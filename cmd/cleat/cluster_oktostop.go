package main

import (
	"context"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/kv"
)

func (k *clusterCommand) okToStopCommand() *cobra.Command {
	var forGood, acceptLoss bool
	cmd := &cobra.Command{
		Use:   "ok-to-stop <server>",
		Short: "Check that a server can stop without losing a quorum",
		Long: `Exits with 0 only if the meta group and every replicated bucket and stream keep a caught-up quorum without the server,
and with 4 otherwise. It changes nothing, and requires a user of the system account. A replica counts only if its
server completes an fsync now. Unless --for-good is given, the route certificate on the server's disk must work too.

Buckets with one replica on the server are listed, because they are offline while it is stopped. A memory bucket among
them would be emptied, so it fails the check if it has data, unless you add --accept-memory-loss. Use --for-good before you
discard the server's disk: all of those buckets then fail the check.`,
		Example: `  cleat cluster ok-to-stop n2 && systemctl restart cleat
  cleat cluster ok-to-stop n2 --for-good`,
		Args:              cli.Args("<server>"),
		ValidArgsFunction: k.completeServer,
		RunE: k.run(func(ctx context.Context, r *clusterRun, args []string) error {
			return r.okToStop(ctx, args[0], forGood, acceptLoss)
		}),
	}
	cmd.Flags().BoolVar(&forGood, "for-good", false, "the server's data will be discarded: also fail if it has the only replica of a bucket")
	cmd.Flags().BoolVar(&acceptLoss, clusterview.AcceptMemoryLossFlag[2:], false, "succeed even if the stop empties memory buckets that have one replica")
	return cmd
}

func (r *clusterRun) okToStop(ctx context.Context, server string, forGood, acceptLoss bool) error {
	v, err := r.cluster.Fetch(ctx)
	if err != nil {
		return err
	}
	if err := r.cluster.AwaitFollowers(ctx, v); err != nil {
		return err
	}
	r.cluster.ProbeDisks(ctx, v)
	report, err := v.OKToStop(server, forGood)
	if err != nil {
		return err
	}
	if acceptLoss {
		report.AcceptMemoryLoss()
	}
	if !r.out.Structured() {
		r.showStopReport(report, forGood, acceptLoss)
	} else if err := r.out.Object(report); err != nil {
		return err
	}
	if !report.OK {
		return &cli.Error{Code: cli.ExitConflict}
	}
	return nil
}

func (r *clusterRun) showStopReport(report *clusterview.StopReport, forGood, acceptLoss bool) {
	if report.OK {
		r.out.Printf("OK: server %s can be stopped\n", report.Server)
	} else {
		r.out.Printf("UNSAFE: do not stop server %s\n", report.Server)
	}
	for _, text := range report.Blockers[:min(len(report.Blockers), problemsShown)] {
		r.out.Printf("  %s\n", text)
	}
	if more := len(report.Blockers) - problemsShown; more > 0 {
		r.out.Printf("  and %d more; -o json lists all\n", more)
	}
	outcome := "go offline"
	if forGood {
		outcome = "be lost"
	}
	for _, name := range report.Offline {
		emptied := slices.ContainsFunc(report.Emptied, func(n clusterview.StreamName) bool { return n.String() == name.String() })
		if !emptied {
			r.out.Printf("  %s has its only replica there and would %s\n", name, outcome)
		} else if acceptLoss {
			r.out.Printf("  %s has its only replica there and would be emptied\n", name)
		}
	}
	if forGood && len(report.Offline) > len(report.Emptied) {
		r.out.Printf("Add replicas first, as a user of the bucket's account: %s\n",
			r.Target.WithoutLogin().Command("cleat", "kv", "edit", "BUCKET", "--replicas", "3"))
	}
	if acceptLoss || len(report.Emptied) == 0 {
		return
	}
	r.out.Printf("To keep the data, add replicas first, as a user of the bucket's account:\n")
	for _, name := range report.Emptied[:min(len(report.Emptied), problemsShown)] {
		r.out.Printf("  %s\n", r.Target.WithoutLogin().Command(kv.ReplicasArgs(name.Stream, api.DefaultReplicas)...))
	}
	r.out.Printf("To accept the loss, add %s\n", clusterview.AcceptMemoryLossFlag)
}
