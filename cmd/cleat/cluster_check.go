package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/nats-io/nats.go"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/backup"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
)

// problemsShown limits the problems in text output. Structured output lists all.
const problemsShown = 20

// suggest adds the connection to the commands in a problem's text. The system account has no access to buckets, so its
// login is left out of commands that change one.
func (r *clusterRun) suggest(v *clusterview.View, text string) string {
	if v.System && (strings.Contains(text, "cleat kv ") || strings.Contains(text, "nats stream ")) {
		return r.Target.WithoutLogin().Suggest(text)
	}
	return r.Target.Suggest(text)
}

// showProblems lists problems, the worst first.
func (r *clusterRun) showProblems(v *clusterview.View, problems []clusterview.Problem) {
	sorted := slices.Clone(problems)
	slices.SortStableFunc(sorted, func(a, b clusterview.Problem) int { return b.Severity - a.Severity })
	for _, p := range sorted[:min(len(sorted), problemsShown)] {
		r.out.Printf("  %s: %s\n", p.Level, r.suggest(v, p.Text))
	}
	if more := len(sorted) - problemsShown; more > 0 {
		r.out.Printf("  and %d more; -o json lists all\n", more)
	}
}

func (r *clusterRun) showMemoryLosses(losses []clusterview.MemoryLoss) {
	for _, l := range losses[:min(len(losses), problemsShown)] {
		r.out.Printf("  note: %s\n", l.Text)
	}
	if more := len(losses) - problemsShown; more > 0 {
		r.out.Printf("  note: and %d more; -o json lists all\n", more)
	}
}

func (k *clusterCommand) checkCommand() *cobra.Command {
	want := clusterview.Expectations{}
	cmd := &cobra.Command{
		Use:   "check",
		Short: "Check cluster health, with exit codes for monitoring systems",
		Long: `Checks a cluster. The exit code is 0 if it is healthy, 1 if it is available but needs attention, and 2 if part of it
is unavailable or no server is reachable. The first line of output is the status; the other lines list the problems.
If the user lacks a permission that the check needs, the status is UNKNOWN and the exit code is 2.

Lines that start with "at risk" list the buckets and streams that the loss of one server or one zone would take down.
Lines that start with "note" include the memory buckets that have lost their contents within the last hour. Neither
kind changes the exit code.`,
		Args: cli.Args(""),
		RunE: func(cmd *cobra.Command, args []string) error {
			err := k.run(func(ctx context.Context, r *clusterRun, _ []string) error { return r.check(ctx, want) })(cmd, args)
			var verdict *cli.Error
			if err == nil || errors.As(err, &verdict) && verdict.Err == nil {
				return err
			}
			if errors.Is(err, nats.ErrPermissionViolation) {
				fmt.Fprintf(cmd.OutOrStdout(), "UNKNOWN: this user lacks a permission that the check needs (%v); "+
					"connect as a user of the system account, or see \"cleat cluster\" in docs/cli.md\n", err)
			} else {
				fmt.Fprintf(cmd.OutOrStdout(), "CRITICAL: %v\n", err)
			}
			return &cli.Error{Code: clusterview.Critical}
		},
	}
	cmd.Flags().IntVar(&want.Servers, "servers", 0, "warn unless exactly `N` servers are online")
	cmd.Flags().Uint64Var(&want.Lag, "lag", clusterview.LagMax, "warn if a replica is more than `N` log entries behind")
	return cmd
}

func (r *clusterRun) check(ctx context.Context, want clusterview.Expectations) error {
	v, problems, err := r.cluster.Check(ctx, want)
	if err != nil {
		return err
	}
	code, risks := clusterview.WorstLevel(problems), r.cluster.Risks(ctx, v)
	withoutBackup, tolerance := v.WithoutBackup(backup.LockBucket), v.Tolerance()
	if r.out.Structured() {
		record := clusterview.NewCheckRecord(problems, risks, withoutBackup, tolerance)
		record.MemoryLost = v.MemoryLosses()
		if err := r.out.Object(record); err != nil {
			return err
		}
	} else {
		word := strings.ToUpper(clusterview.LevelNames[code])
		switch len(problems) {
		case 0:
			r.out.Printf("OK: %s\n", v.Summary())
		case 1:
			r.out.Printf("%s: %s\n", word, r.suggest(v, problems[0].Text))
		default:
			r.out.Printf("%s: %d problems\n", word, len(problems))
			r.showProblems(v, problems)
		}
		r.showRisks(risks)
		if tolerance != nil {
			r.out.Printf("  note: %s\n", tolerance.Text)
		}
		for _, account := range withoutBackup {
			r.out.Printf("  note: account %s has no continuous backup\n", account)
		}
		r.showMemoryLosses(v.MemoryLosses())
	}
	if code == clusterview.OK {
		return nil
	}
	return &cli.Error{Code: code}
}
