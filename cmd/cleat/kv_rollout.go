package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/jedib0t/go-pretty/v6/table"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/fleet"
	"github.com/cleatkv/cleat/internal/kv"
)

// rolloutFlags are the flags that rollout and put share.
type rolloutFlags struct {
	fleet.Rollout
	limit time.Duration
	waits bool
}

func (o *rolloutFlags) add(cmd *cobra.Command, waitUsage string) {
	o.Notify = note
	f := cmd.Flags()
	f.StringVar(&o.Reports, "reports", "", "the `BUCKET` that has the hosts' reports")
	f.Var(cli.NewDuration(&o.limit, 0), "wait", waitUsage)
	f.StringSliceVar(&o.Hosts, "hosts", nil, "expect exactly these `HOSTS`, separated by commas (default: all that have reported)")
	f.BoolVar(&o.SkipOffline, "skip-offline", false, "with --wait, pass without the hosts that are offline, unless they have failed")
}

func (o *rolloutFlags) check(cmd *cobra.Command) error {
	o.waits = cmd.Flags().Changed("wait")
	invalid := func(host string) bool { return !kv.ValidKey(host) }
	switch {
	case o.Reports == "":
		return cli.Usagef("--reports is required: the bucket that the exports name with --report")
	case o.limit < 0:
		return cli.Usagef("--wait cannot be negative")
	case o.SkipOffline && !o.waits:
		return cli.Usagef("--skip-offline requires --wait")
	case cmd.Flags().Changed("hosts") && len(o.Hosts) == 0, slices.ContainsFunc(o.Hosts, invalid):
		return cli.Usagef("--hosts needs host names, separated by commas")
	}
	return nil
}

// checkForPut is check for a command whose other flags need --wait.
func (o *rolloutFlags) checkForPut(cmd *cobra.Command) error {
	if cmd.Flags().Changed("wait") {
		return o.check(cmd)
	}
	for _, name := range []string{"reports", "hosts", "skip-offline"} {
		if cmd.Flags().Changed(name) {
			return cli.Usagef("--%s requires --wait", name)
		}
	}
	return nil
}

func newRolloutCommand(k *kvCommand) *cobra.Command {
	var o rolloutFlags
	var prefix string
	cmd := &cobra.Command{
		Use:   "rollout <bucket> [key] --reports BUCKET",
		Short: "Show which hosts have applied a change, or wait for them",
		Long: `Lists the exports that follow a key, or any key of a filter, from the reports that export --report writes. That
includes those that follow a mirror of the bucket; a warning names any that cannot be counted.

An export is "applied" once it has installed the current version and its --exec has succeeded. "check failed" and
"reload failed" are about the current version too. With --revert, it is "retrying" between a first failed reload and its
second attempt. It is "pending" while its report is about an earlier version.

An export with --watch is "offline" as soon as it stops, or at most ` + fleet.LeaseTTL.String() + ` after it is killed or cut off. A failover of the
reports' bucket restarts that time. Single exports and those without a lease are never offline.

--wait exits with 0 only if there is at least one host, and all have applied the version that was current at its start,
or a later one; put --wait accepts only its own value. It exits with 1 as soon as a host fails on such a version. If the
time runs out, it exits with 1 if a host is still retrying, and otherwise with 5. It waits for offline hosts too, unless
you pass --skip-offline. That needs one host that has applied the version, and never skips one that has failed on it.

A host is known from its first report on. Use --hosts to expect new ones, or to wait only for some. To remove a retired
host, delete its reports under its full name, as in: cleat kv del REPORTS 'web1.example.com.*'. A running export
restores them. Without --hosts, a wait succeeds no sooner than ` + fleet.SettleTime.String() + ` after the reports' bucket was created, restored or
purged, so that running exports can report again. A shorter --wait then exits with 5.`,
		Example: `  cleat kv rollout CONFIG rules --reports rollout
  cleat kv rollout CONFIG 'app.>' --reports rollout --wait 2m --hosts web1,web2`,
		Args:              cli.Args("<bucket> [key]"),
		ValidArgsFunction: k.completeKey,
		PreRunE: func(cmd *cobra.Command, args []string) (err error) {
			o.Filter, err = filterBelow(prefix, patternOf(args))
			return cmp.Or(o.check(cmd), err)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) (err error) {
			o.Client, o.Bucket = r.Client, args[0]
			var rows []fleet.Row
			if o.waits {
				rows, err = o.Wait(ctx, o.limit)
			} else if rows, err = o.Rows(ctx); err != nil {
				return err
			}
			if rows == nil {
				return err
			}
			o.noteExceptions(rows)
			later := fleet.HostsWith(rows, func(row fleet.Row) bool { return row.State == fleet.Applied && row.Later })
			if o.waits && err == nil && len(later) > 0 {
				note("warning: the keys changed during the wait, and a later version has satisfied it on " + fleet.NameHosts(later) +
					"; to wait for one value only, use put --wait")
			}
			if r.out.Structured() {
				return cmp.Or(r.out.List(rows), err)
			}
			o.show(r, rows)
			return err
		}),
	}
	o.add(cmd, "wait at most this long until all hosts have applied the current version")
	cmd.Flags().Var((*prefixFlag)(&prefix), "prefix", "select the keys below `PREFIX`")
	cli.RefuseEmpty(cmd)
	return cmd
}

// releaseRecord is the result of put --wait: a writeRecord, and the rows of a rollout.
type releaseRecord struct {
	Bucket    string      `json:"bucket"`
	Key       string      `json:"key"`
	Revision  uint64      `json:"revision"`
	Operation string      `json:"operation"`
	Hosts     []fleet.Row `json:"hosts"` // null if the reports could not be read
}

// putAndWait is put --wait.
func (o *rolloutFlags) putAndWait(ctx context.Context, r *clientRun, bucket, key string, same func(a, b []byte) bool,
	put func() (written, error)) error {
	o.Client, o.Bucket, o.Filter = r.Client, bucket, key
	release, err := o.PrepareRelease(ctx, o.limit)
	if cli.ExitCode(err) == cli.ExitUnavailable { // The usual hint would call the outcome unknown.
		return &cli.Error{Code: cli.ExitUnavailable, Err: err, Hints: []string{"nothing was written; check the cluster, and run this command again"}}
	}
	if err != nil {
		return cli.WithHints(err, "nothing was written")
	}
	defer release.Close()
	release.Same = same
	w, err := put()
	if err != nil {
		return err
	}
	note(fmt.Sprintf("waiting up to %s for revision %d of key %s", o.limit, w.revision, key))
	rows, err := release.Wait(ctx, w.value, w.revision, o.limit)
	if changed, ok := errors.AsType[*fleet.ChangedError](err); ok {
		err = explainChangedKey(changed, o.Bucket, w.revision)
	}
	o.noteExceptions(rows)
	if r.out.Structured() {
		return cmp.Or(r.out.Object(releaseRecord{bucket, key, w.revision, w.operation, rows}), err)
	}
	if rows != nil {
		o.show(r, rows)
	}
	return err
}

func explainChangedKey(changed *fleet.ChangedError, bucket string, awaited uint64) error {
	e := changed.Entry
	hints := []string{"see its changes: cleat kv log " + cli.Words(bucket, e.Key)}
	what := "it has expired, or was purged from the bucket's stream"
	if e.Revision != 0 {
		verb := "deleted it"
		if e.Exists() {
			verb = "gave it another value"
		}
		who := "an unknown writer"
		if writer := api.ParseWriter(e.Header.Get(api.HeaderWriter)); writer != nil {
			who = writerText(writer)
		} else {
			hints = append(hints, "to record who writes: cleat kv edit "+cli.Words(bucket)+" --audit")
		}
		what = fmt.Sprintf("%s %s in revision %d at %s", who, verb, e.Revision, cli.Time(e.Created))
		if message := e.Header.Get(api.HeaderMessage); message != "" {
			what += fmt.Sprintf(", with the message %q", message)
		}
	}
	return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%w since revision %d: %s", changed, awaited, what), Hints: hints}
}

// noteExceptions names the hosts for which the result says less than usual. It prints to standard error in every format.
func (o *rolloutFlags) noteExceptions(rows []fleet.Row) {
	if o.Ignored > 0 {
		note(fmt.Sprintf("ignoring %s of hosts that --hosts does not name", cli.Plural(o.Ignored, "report")))
	}
	for _, reason := range slices.Sorted(maps.Keys(o.Uncounted)) {
		note("warning: " + reason + ", so its hosts are not counted: " + strings.Join(o.Uncounted[reason], ", "))
	}
	if skipped := fleet.HostsWith(rows, func(row fleet.Row) bool { return row.Skipped }); len(skipped) > 0 {
		note("skipping " + cli.Plural(len(skipped), "offline host") + ": " + strings.Join(skipped, ", "))
	}
	if cloned := fleet.HostsWith(rows, func(row fleet.Row) bool { return slices.ContainsFunc(rows, row.Clones) }); len(cloned) > 0 {
		note(fmt.Sprintf("warning: several processes report the same path on %s; unless one was killed in the last %s, give each its own --host",
			fleet.NameHosts(cloned), fleet.LeaseTTL))
	}
	for i, row := range rows {
		same := func(other fleet.Row) bool { return other.Warning != nil && *other.Warning == *row.Warning }
		if row.Warning != nil && !slices.ContainsFunc(rows[:i], same) {
			note(fmt.Sprintf("warning: %s (on %s)", strings.ReplaceAll(*row.Warning, "\n", `\n`), fleet.NameHosts(fleet.HostsWith(rows, same))))
		}
	}
}

func (o *rolloutFlags) show(r *clientRun, rows []fleet.Row) {
	if len(rows) == 0 {
		r.out.Printf("No host reports on %s > %s\n", o.Bucket, o.Filter)
		return
	}
	columns := []any{"Host", "State", "Applied Revision", "Path", "Reported"}
	errorsBelow := r.style.Terminal // A terminal cuts off the end of a long row.
	if !errorsBelow {
		columns = append(columns, "Error")
	}
	if slices.ContainsFunc(rows, func(row fleet.Row) bool { return row.OtherFiles != nil }) {
		columns = append(columns, "Other Files")
	}
	t := r.style.NewTable("Rollout of "+o.Bucket+" > "+o.Filter, columns...)
	var failures []string
	for _, row := range rows {
		applied, path, reported, failure, others := "unknown", "", "", "", ""
		if row.Applied != nil {
			applied = fmt.Sprint(*row.Applied)
		}
		if row.Report != nil {
			path, reported = *row.Path, cli.Time(*row.Reported)
		}
		if row.Error != nil {
			failure = fmt.Sprintf("revision %d: %s", *row.Revision, *row.Error)
			failures = append(failures, row.Host+", "+failure)
		}
		if row.OtherFiles != nil {
			others = fmt.Sprint(*row.OtherFiles)
		}
		cells := table.Row{row.Host, o.stateText(row), applied, path, reported}
		if !errorsBelow {
			cells = append(cells, failure)
		}
		t.AppendRow(append(cells, others)[:len(columns)])
	}
	cli.Render(r.out, t)
	if errorsBelow {
		for _, failure := range failures {
			r.out.Printf("%s\n", failure)
		}
	}
	showOutputs(r.out, rows)
}

// showOutputs prints the output of the failed commands, once for all hosts that report the same. Each line has a prefix,
// so that it cannot pass for one of ours.
func showOutputs(out *cli.Printer, rows []fleet.Row) {
	for i, row := range rows {
		same := func(other fleet.Row) bool {
			return other.Output != nil && *other.Output == *row.Output && *other.Revision == *row.Revision
		}
		if row.Output == nil || slices.ContainsFunc(rows[:i], same) {
			continue
		}
		out.Printf("Output for revision %d on %s\n", *row.Revision, fleet.NameHosts(fleet.HostsWith(rows, same)))
		for line := range strings.Lines(*row.Output) {
			out.Printf("  | %s\n", strings.TrimRight(line, "\r\n"))
		}
	}
}

// stateText returns a row's state, and what qualifies it.
func (o *rolloutFlags) stateText(row fleet.Row) string {
	var remarks []string
	if row.Reverted && (row.State == fleet.ReloadFailed || row.State == fleet.Retrying) {
		remarks = append(remarks, "reverted")
	}
	if row.Dead() && row.State != fleet.Offline {
		remarks = append(remarks, "offline")
	}
	if row.Skipped {
		remarks = append(remarks, "skipped")
	}
	if row.NoLease {
		remarks = append(remarks, "no lease")
	}
	if row.Bucket != nil && *row.Bucket != o.Bucket {
		remarks = append(remarks, "mirror "+*row.Bucket)
	}
	if remarks == nil {
		return string(row.State)
	}
	return fmt.Sprintf("%s (%s)", row.State, strings.Join(remarks, ", "))
}
