package main

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/fleet"
	"github.com/cleatkv/cleat/internal/kv"
)

func newRolloutCommand(k *kvCommand) *cobra.Command {
	var o fleet.Rollout
	var prefix string
	var wait time.Duration
	var waits bool
	cmd := &cobra.Command{
		Use:   "rollout <bucket> [key] --reports BUCKET",
		Short: "Show which hosts have applied a change, or wait for them",
		Long: `Lists the exports that follow a key, or any key of a filter, from the reports that export --report writes.

An export is "applied" once it has installed the current version and its --exec has succeeded. "check failed" and
"reload failed" are about the current version too. It is "pending" while its report is about an earlier one.

--wait exits with 0 only if there is at least one host, and all have applied the version that was current at its start,
or a later one. It exits with 1 as soon as a host fails on such a version, and with 5 if the time runs out.

A host is known from its first report on. Use --hosts to expect new ones, or to wait only for some. To remove a retired
host, delete its reports: cleat kv del REPORTS 'HOST.*'.`,
		Example: `  cleat kv rollout CONFIG rules --reports rollout
  cleat kv rollout CONFIG 'app.>' --reports rollout --wait 2m --hosts web1,web2`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			invalid := func(host string) bool { return !kv.ValidKey(host) }
			switch waits = cmd.Flags().Changed("wait"); {
			case o.Reports == "":
				return cli.Usagef("--reports is required: the bucket that the exports name with --report")
			case wait < 0:
				return cli.Usagef("--wait cannot be negative")
			case cmd.Flags().Changed("hosts") && len(o.Hosts) == 0, slices.ContainsFunc(o.Hosts, invalid):
				return cli.Usagef("--hosts needs host names, separated by commas")
			}
			o.Filter, err = filterBelow(prefix, patternOf(args))
			return err
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) (err error) {
			o.Client, o.Bucket = r.Client, args[0]
			var rows []fleet.Row
			if waits {
				rows, err = o.Wait(ctx, wait)
			} else if rows, err = o.Rows(ctx); err != nil {
				return err
			}
			if rows == nil {
				return err
			}
			if o.Ignored > 0 {
				note(fmt.Sprintf("ignoring %s of hosts that --hosts does not name", cli.Plural(o.Ignored, "report")))
			}
			return cmp.Or(showRollout(r, &o, rows), err)
		}),
	}
	f := cmd.Flags()
	f.StringVar(&o.Reports, "reports", "", "the `BUCKET` that has the hosts' reports")
	f.Var(cli.NewDuration(&wait, 0), "wait", "wait at most this long until all hosts have applied the current version")
	f.StringSliceVar(&o.Hosts, "hosts", nil, "expect exactly these `HOSTS`, separated by commas (default: all that have reported)")
	f.Var((*prefixFlag)(&prefix), "prefix", "select the keys below `PREFIX`")
	cli.RefuseEmpty(cmd)
	return cmd
}

func showRollout(r *clientRun, o *fleet.Rollout, rows []fleet.Row) error {
	if r.out.Structured() {
		return r.out.List(rows)
	}
	if len(rows) == 0 {
		r.out.Printf("No host reports on %s > %s\n", o.Bucket, o.Filter)
		return nil
	}
	t := r.style.NewTable("Rollout of "+o.Bucket+" > "+o.Filter, "Host", "State", "Applied Revision", "Path", "Reported", "Error")
	for _, row := range rows {
		applied, path, reported, failure := "unknown", "", "", ""
		if row.Applied != nil {
			applied = fmt.Sprint(*row.Applied)
		}
		if row.Report != nil {
			path, reported = *row.Path, cli.Time(*row.Reported)
		}
		if row.Error != nil {
			failure = fmt.Sprintf("revision %d: %s", *row.Revision, *row.Error)
		}
		t.AppendRow(table.Row{row.Host, row.State, applied, path, reported, failure})
	}
	cli.Render(r.out, t)
	return nil
}
