package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"
	"github.com/spf13/pflag"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// retainFlags are the flags of `kv add` and `kv edit` that set how long past revisions are retained. They are stored as
// bucket metadata.
type retainFlags struct {
	set    *pflag.FlagSet
	window time.Duration
	bytes  int64
}

func (f *retainFlags) addFlags(fs *pflag.FlagSet) {
	f.set = fs
	fs.Var(cli.NewDuration(&f.window, 0), "retain", "keep superseded and deleted values this long, for --at and rollback; 0 turns it off")
	fs.Var(cli.NewSize(&f.bytes, math.MaxInt64), "retain-bytes", "maximum size of the retained values (default 1GiB; unlimited on rocksdb)")
}

// apply returns the bucket's new metadata. It starts with the retention settings in was, the bucket's old metadata.
// Entries in metadata override those, and the flags that the user gave override both.
func (f *retainFlags) apply(metadata, was map[string]string) map[string]string {
	m := make(map[string]string)
	for _, key := range []string{api.MetadataRetain, api.MetadataRetainBytes} {
		if v, ok := was[key]; ok {
			m[key] = v
		}
	}
	maps.Copy(m, metadata)
	if f.set.Changed("retain") {
		m[api.MetadataRetain] = shortDuration(f.window)
		if f.window == 0 {
			m[api.MetadataRetain] = "" // An absent setting would be inherited, or get the server's default.
			delete(m, api.MetadataRetainBytes)
		}
	}
	if f.set.Changed("retain-bytes") {
		switch {
		case f.bytes == 0:
			delete(m, api.MetadataRetainBytes)
		case f.bytes < 0:
			m[api.MetadataRetainBytes] = strconv.FormatInt(math.MaxInt64, 10)
		default:
			m[api.MetadataRetainBytes] = strconv.FormatInt(f.bytes, 10)
		}
	}
	return m
}

// shortDuration formats a duration without trailing zero units: "24h", not "24h0m0s".
func shortDuration(d time.Duration) string {
	switch {
	case d%time.Hour == 0:
		return strings.TrimSuffix(d.String(), "0m0s")
	case d%time.Minute == 0:
		return strings.TrimSuffix(d.String(), "0s")
	}
	return d.String()
}

// addAtFlag adds --at, which cannot be combined with the flags named by exclusive.
func addAtFlag(cmd *cobra.Command, at *kvclient.Moment, exclusive ...string) {
	cmd.Flags().Var(at, "at", "read the bucket as it was at a revision or at "+cli.TimeForms+"; needs --retain")
	check := cmd.Args
	cmd.Args = func(cmd *cobra.Command, args []string) error {
		for _, name := range exclusive {
			if at.Given() && cmd.Flags().Changed(name) {
				return cli.Usagef("--at cannot be combined with --%s", name)
			}
		}
		if at.Given() && argument(args, 0) == nil {
			return cli.Usagef("--at requires a bucket")
		}
		return check(cmd, args)
	}
}

// getAt shows keys as they were at a moment.
func getAt(ctx context.Context, r *clientRun, bucket string, keys []string, at *kvclient.Moment, raw bool) error {
	found, err := kvclient.Past{Client: r.Client, Bucket: bucket, At: at}.Get(ctx, keys)
	switch one := len(keys) == 1; {
	case found == nil, one && err != nil:
		return err
	case one && raw:
		_, err := r.out.Write(found[0].Value())
		return err
	case one && r.out.Structured():
		return r.writeGetRecord(kvclient.Untimed(found[0]))
	case r.showsRemaining():
		return errors.Join(err, r.out.List(project(project(found, kvclient.Untimed), newGetRecord)))
	case r.out.Structured():
		return errors.Join(err, r.out.List(project(found, newEntryRecord)))
	}
	for _, e := range found {
		r.showEntry(e)
	}
	return err
}

// pastEntries returns the values that keys had at a past revision or time, and the keys whose values have been erased
// since. It warns about those.
func pastEntries(ctx context.Context, past kvclient.Past, filter string, values bool) (found []jetstream.KeyValueEntry, erased []string, err error) {
	found, erased, err = past.Entries(ctx, filter, values)
	if err == nil {
		warnOfMissedChanges(ctx, past.Client, past.Bucket)
	}
	if len(erased) > 0 {
		fmt.Fprintf(cli.Stderr, "cleat: warning: omitting %s that a full disk or a purge has erased: %s\n",
			cli.Plural(len(erased), "key"), strings.Join(firstLines(erased), ", "))
	}
	return found, erased, err
}

// listAt lists the keys that a bucket had at a past revision or time, either in revision order or sorted by name.
func listAt(ctx context.Context, r *clientRun, bucket, filter string, f lsFlags) error {
	found, _, err := pastEntries(ctx, kvclient.Past{Client: r.Client, Bucket: bucket, At: &f.at}, filter, f.verbose && f.values)
	if err != nil {
		return err
	}
	slices.SortFunc(found, func(a, b jetstream.KeyValueEntry) int { return cmp.Compare(a.Revision(), b.Revision()) })
	return r.showList(bucket, project(found, newKeyRecord), f)
}

// entriesAt returns the values of the keys that match a pattern: their past values if --at was given, and otherwise
// their current values. erased lists the keys whose past values a purge has erased.
func entriesAt(ctx context.Context, r *clientRun, bucket, pattern string, at *kvclient.Moment) (entries map[string]jetstream.KeyValueEntry, erased []string, err error) {
	if !at.Given() {
		entries, err = r.Entries(ctx, bucket, pattern, false)
		return entries, nil, err
	}
	found, erased, err := pastEntries(ctx, kvclient.Past{Client: r.Client, Bucket: bucket, At: at}, pattern, true)
	entries = make(map[string]jetstream.KeyValueEntry, len(found))
	for _, e := range found {
		entries[e.Key()] = e
	}
	return entries, erased, err
}

// nameAt labels one side of a diff.
func nameAt(bucket string, at *kvclient.Moment) string {
	if at.Given() {
		return bucket + "@" + at.String()
	}
	return bucket
}

func newRollbackCommand(k *kvCommand) *cobra.Command {
	var to kvclient.Moment
	var before uint64
	var force, dry bool
	var source backupSource
	cmd := &cobra.Command{
		Use:   "rollback <bucket> [filter] (--before REVISION | --to TIME|REVISION)",
		Short: "Return keys to an earlier state, after a preview of the changes",
		Long: `Returns the keys of a bucket, or those that match the filter, to an earlier state. It previews the changes and asks
for confirmation.

--before takes the revision of the mistake from kv log, and undoes it, its whole transaction and all later changes. --to
takes the time or revision of the state itself. Either needs a retention window that reaches it (see kv add --retain).

With --from-backup, it reads that state from a backup instead. That needs no retention window. A purged value returns
only if the filter is narrower than '>'. Without any filter, a key that had a TTL and is gone now is skipped too, because
its purge marker may have expired.

A rollback writes new revisions, so watchers follow and revisions never go backward. It skips keys whose earlier value
has expired or was purged, ephemeral keys, and keys that belong to a lease or a lock. It refuses a moment that would
split a transaction among the selected keys.

Up to 1,000 changes are one transaction, which fails if any of its keys changed after the preview. A larger rollback is
a series of transactions. If it is interrupted, run it again to make the remaining changes.`,
		Example: `  cleat kv rollback CONFIG db.host --before 1043
  cleat kv rollback CONFIG 'app.>' --to '10m ago' --dry-run
  cleat kv rollback CONFIG --before 1043 --from-backup s3://backups/prod`,
		Args:              cli.Args("<bucket> [filter]"),
		ValidArgsFunction: k.completeKey,
		PreRunE: func(cmd *cobra.Command, _ []string) error {
			switch hasBefore := cmd.Flags().Changed("before"); {
			case hasBefore && to.Given():
				return cli.Usagef("--before cannot be combined with --to")
			case hasBefore && before == 0:
				return cli.Usagef("invalid --before 0: revisions start at 1")
			case hasBefore:
				to = *kvclient.MomentBefore(before)
			case !to.Given():
				return cli.WithHints(cli.Usagef("--before or --to is required"),
					"--before takes the revision of the mistake, as kv log shows it", "--to takes a revision, or "+cli.TimeForms)
			}
			return source.check(cmd)
		},
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			past, filter := kvclient.Past{Client: r.Client, Bucket: args[0], At: &to}, patternOf(args)
			source.unfiltered = len(args) == 1
			plan, err := source.plan(ctx, r, past, filter)
			if err != nil {
				return err
			}
			warnOfMissedChanges(ctx, r.Client, past.Bucket)
			past.WarnOfGap(ctx, filter, source.flags())
			if first := cmp.Or(source.firstUndone, to.FirstUndone()); first < before {
				note(fmt.Sprintf("revision %d took effect together with earlier ones, so the rollback undoes the changes from revision %d on", before, first))
			}
			showRollback(r, plan, showsValues(force, dry))
			if err := checkRollback(plan, past.Bucket, filter); err != nil {
				return errors.Join(err, reportImport(r, past.Bucket, nil, nil))
			}
			if dry || len(plan.Changes) == 0 {
				return reportImport(r, past.Bucket, plan.Changes, nil)
			}
			question := fmt.Sprintf("Roll back %s of bucket %s to %s?", cli.Plural(len(plan.Changes), "key"), past.Bucket, cmp.Or(source.moment, to.String()))
			if err := r.confirm(ctx, force, question, "Skipping rollback"); err != nil {
				return err
			}
			return rollBack(ctx, r, past, filter, plan, &source)
		}),
	}
	f := cmd.Flags()
	f.Func("before", "undo the change with this `REVISION`, its transaction and all later changes", func(text string) (err error) {
		if before, err = strconv.ParseUint(text, 10, 64); err != nil {
			return errors.New("use a revision; for a time, use --to")
		}
		return nil
	})
	f.Var(&to, "to", "the state to return to: a revision, or "+cli.TimeForms)
	f.BoolVarP(&force, "force", "f", false, "act without confirmation")
	f.BoolVar(&dry, "dry-run", false, "preview the changes without making them")
	source.addFlags(cmd, "read the earlier state from")
	return cmd
}

func showRollback(r *clientRun, plan *kvclient.Rollback, withValues bool) {
	kept := plan.Equal
	for _, c := range plan.Changes {
		if c.After != nil {
			kept++
		}
	}
	if !r.out.Structured() {
		showPlan(r, plan.Changes, kept, withValues)
	}
	for _, s := range plan.Skipped {
		fmt.Fprintf(cli.Stderr, "cleat: skipping %s: %s\n", s.Key, s.Reason)
	}
	for _, hint := range plan.Hints {
		note(r.Target.Suggest(hint))
	}
	if keys, ttl := plan.TTLsExtended(); len(keys) > 0 {
		note(fmt.Sprintf("warning: the bucket's marker TTL extends the TTL of these keys to %s: %s", shortDuration(ttl), strings.Join(firstLines(keys), ", ")))
	}
}

// checkRollback returns an error if a rollback has nothing to write because its filter matches no key, or because every
// key that differs was skipped.
func checkRollback(plan *kvclient.Rollback, bucket, filter string) error {
	hints := []string{"list the changes: cleat kv log " + cli.Words(bucket)}
	switch {
	case plan.Matched == 0:
		return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("nothing was rolled back: no key of %s matches %s, then or now", bucket, filter), Hints: hints}
	case len(plan.Changes) == 0 && len(plan.Skipped) > 0:
		return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("nothing was rolled back: every key that differs was skipped (%s)", cli.Plural(len(plan.Skipped), "key")), Hints: hints}
	}
	return nil
}

// rollBack applies a plan that restores keys to their past values, and prints the changes that were made.
func rollBack(ctx context.Context, r *clientRun, past kvclient.Past, filter string, plan *kvclient.Rollback, source *backupSource) error {
	results, err := past.Roll(ctx, plan)
	reportErr := reportImport(r, past.Bucket, plan.Changes[:len(results)], results)
	if err != nil {
		again := []string{"cleat", "kv", "rollback", past.Bucket}
		if !source.unfiltered || source.location == "" { // With a backup, even ">" asks for more keys.
			again = append(again, filter)
		}
		again = slices.Concat(again, past.At.Flag(), source.flags())
		if r.Message != "" {
			again = append(again, "--message", r.Message)
		}
		fmt.Fprintf(cli.Stderr, "cleat: %s of %s confirmed as rolled back; to continue: %s\n",
			cli.Comma(len(results)), cli.Plural(len(plan.Changes), "key"), r.Target.Command(again...))
		if secrets := r.Target.SecretsNote(); secrets != "" {
			fmt.Fprintf(cli.Stderr, "  %s\n", secrets)
		}
		return err
	}
	if !r.out.Structured() {
		r.out.Printf("Rolled back %s; %s is at revision %d\n", cli.Plural(len(results), "key"), past.Bucket, results[len(results)-1].Revision)
	}
	return reportErr
}
