package fleet

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// Wait returns the last rows, and no error only if there is an export and all that count have applied the version. It
// ends at the first failure of a host, and continues through outages. Retrying is a failure only when the time is up.
// Without Hosts, success also waits until the reports are SettleTime old.
func (r *Rollout) Wait(ctx context.Context, limit time.Duration) ([]Row, error) {
	return r.wait(ctx, limit, func([]Row) error { return nil })
}

// wait is Wait with a step after each read, which may correct the rows or fail.
func (r *Rollout) wait(ctx context.Context, limit time.Duration, verify func([]Row) error) (rows []Row, _ error) {
	began := time.Now()
	var pause natskv.Backoff
	for {
		failover := r.Client.API().Attempt()
		read, err := r.Rows(ctx)
		if err == nil {
			rows = read
			err = r.checkExpiry()
		}
		if err == nil {
			err = verify(rows)
		}
		waited := time.Since(began)
		switch {
		case err == nil:
			if final, err := r.verdict(rows, waited, limit); final {
				return rows, err
			}
		case waited >= limit || !natskv.Recoverable(err):
			return rows, err
		default:
			failover(err, false)
		}
		if !pause.Sleep(ctx) {
			return rows, ctx.Err()
		}
	}
}

// verdict reports whether rows end a wait, and with which error.
func (r *Rollout) verdict(rows []Row, waited, limit time.Duration) (final bool, _ error) {
	late := waited >= limit
	// An old failure beside another process may be that of its killed predecessor, whose lease is about to expire.
	doubtful := func(row Row) bool {
		return !late && waited < LeaseTTL+renewInterval && row.stale &&
			slices.ContainsFunc(rows, func(other Row) bool { return row.Clones(other) && !other.State.failed() })
	}
	failed := HostsWith(rows, func(row Row) bool { return row.State.failed() && !doubtful(row) || late && row.State == Retrying })
	behind := HostsWith(rows, func(row Row) bool { return row.State != Applied && !row.Skipped })
	applied := slices.ContainsFunc(rows, func(row Row) bool { return row.State == Applied })
	unavailable := func(hints []string, format string, args ...any) (bool, error) {
		return true, &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf(format, args...), Hints: hints}
	}
	switch {
	case len(failed) > 0:
		hints := []string{"the log of each export has the details"}
		if slices.ContainsFunc(rows, func(row Row) bool { return row.State == Retrying }) {
			hints = append(hints, "a host that is retrying tries the change again once its service reloads: check that the service runs")
		}
		return true, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("the change has failed on %s", NameHosts(failed)), Hints: hints}
	case applied && len(behind) == 0 && len(r.returning) == 0:
		if r.settling.left > 0 && late && limit < SettleTime { // A longer wait settles with its next read.
			return unavailable([]string{fmt.Sprintf("use a --wait of at least %s, or name the hosts with --hosts", SettleTime)},
				"all known hosts have applied the change after %s, but %s", limit, r.unsettled())
		}
		r.noteSettling()
		return r.settling.left == 0, nil
	case !late:
		return false, nil
	case len(behind) > 0:
		return unavailable(r.silenceHints(rows), "no answer after %s from %s", limit, NameHosts(behind))
	case len(r.returning) > 0:
		return unavailable([]string{fmt.Sprintf("a running export restores its report within %s: run this command again", restoreWithin)},
			"no answer after %s from %s, whose live report has just been deleted", limit, NameHosts(slices.Compact(r.returning)))
	case len(rows) > 0:
		return unavailable([]string{"--skip-offline needs a host that has applied the change: start an export"},
			"every host is offline after %s", limit)
	}
	return unavailable([]string{"check the key, and that the exports have " + cli.Words("--report", r.Reports)},
		"no host reports on %s > %s after %s", r.Bucket, r.Filter, limit)
}

func (r *Rollout) unsettled() string {
	return fmt.Sprintf("bucket %s was created, restored or purged less than %s ago, so running exports may not have reported yet",
		r.Reports, SettleTime)
}

// noteSettling explains once why a wait continues although all known hosts are done.
func (r *Rollout) noteSettling() {
	if r.settling.left > 0 && r.Notify != nil && !r.delayed {
		r.Notify(fmt.Sprintf("%s; waiting up to %s for them", r.unsettled(), max(r.settling.left.Round(time.Second), time.Second)))
		r.delayed = true
	}
}

// silenceHints show how to remove the first export that may no longer run.
func (r *Rollout) silenceHints(rows []Row) (hints []string) {
	i := slices.IndexFunc(rows, func(row Row) bool {
		return row.State == Offline && !row.Skipped || row.State == Pending && row.Live == nil
	})
	switch {
	case i < 0 && slices.ContainsFunc(rows, func(row Row) bool { return row.State == NotReported }):
		return []string{"check that their exports run with " + cli.Words("--report", r.Reports) + ", and under these names"}
	case i < 0:
		return []string{fmt.Sprintf("their exports were running within the last %s: see their logs, or wait longer", LeaseTTL)}
	case rows[i].State == Offline:
		hints = []string{"to pass without the hosts that are offline, add --skip-offline"}
	}
	return append(hints, "if "+rows[i].Host+" is retired: cleat kv del "+cli.Words(r.Reports, rows[i].Host+".*"),
		"if only this export is: cleat kv del "+cli.Words(r.Reports, *rows[i].Report))
}

// checkExpiry refuses reports that expire, because a dead or idle host would drop out of the list.
func (r *Rollout) checkExpiry() error {
	if r.Hosts != nil || r.start.reports.Info.Config.MaxAge == 0 {
		return nil
	}
	return cli.WithHints(cli.Usagef("bucket %s has a TTL, so it may have forgotten hosts", r.Reports),
		"name the expected hosts with --hosts, or remove the TTL and restart the exports: cleat kv edit "+r.Reports+" --ttl 0")
}

// NameHosts returns the number of hosts, and the first of their names.
func NameHosts(hosts []string) string {
	const namedMax = 20
	text := cli.Plural(len(hosts), "host") + ": " + strings.Join(hosts[:min(len(hosts), namedMax)], ", ")
	if len(hosts) > namedMax {
		text += ", ..."
	}
	return text
}
