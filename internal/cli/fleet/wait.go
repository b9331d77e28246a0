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

// Wait returns the last rows, and no error only if there is an export and all have applied the version. It ends at the
// first failure of a host, and continues through outages.
func (r *Rollout) Wait(ctx context.Context, limit time.Duration) (rows []Row, err error) {
	deadline := time.Now().Add(limit)
	var pause natskv.Backoff
	for {
		failover := r.Client.API().Attempt()
		current, err := r.Rows(ctx)
		if err == nil {
			rows = current
			err = r.checkExpiry()
		}
		late := !time.Now().Before(deadline)
		failed := hostsWith(rows, func(s State) bool { return s == CheckFailed || s == ReloadFailed })
		behind := hostsWith(rows, func(s State) bool { return s != Applied })
		switch {
		case err != nil && (late || !natskv.Recoverable(err)):
			return rows, err
		case err != nil:
			failover(err, false)
		case len(failed) > 0:
			return rows, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("the change has failed on %s", nameHosts(failed)),
				Hints: []string{"the log of each export has the details"}}
		case len(rows) > 0 && len(behind) == 0:
			return rows, nil
		case late && len(rows) == 0:
			return rows, &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("no host reports on %s > %s after %s", r.Bucket, r.Filter, limit),
				Hints: []string{"check the key, and that the exports have " + cli.Words("--report", r.Reports)}}
		case late:
			return rows, &cli.Error{Code: cli.ExitUnavailable, Err: fmt.Errorf("no answer after %s from %s", limit, nameHosts(behind)),
				Hints: r.retirementHints(rows)}
		}
		if !pause.Sleep(ctx) {
			return rows, ctx.Err()
		}
	}
}

// retirementHints show how to remove the first pending export, in case it no longer runs.
func (r *Rollout) retirementHints(rows []Row) []string {
	i := slices.IndexFunc(rows, func(row Row) bool { return row.State == Pending })
	if i < 0 {
		return []string{"check that their exports run with " + cli.Words("--report", r.Reports) + ", and under these names"}
	}
	return []string{"if " + rows[i].Host + " is retired: cleat kv del " + cli.Words(r.Reports, rows[i].Host+".*"),
		"if only this export is: cleat kv del " + cli.Words(r.Reports, *rows[i].Report)}
}

// checkExpiry refuses reports that expire, because a dead or idle host would drop out of the list.
func (r *Rollout) checkExpiry() error {
	if r.Hosts != nil || r.start.reports.Info.Config.MaxAge == 0 {
		return nil
	}
	return cli.WithHints(cli.Usagef("bucket %s has a TTL, so it may have forgotten hosts", r.Reports),
		"name the expected hosts with --hosts, or remove the TTL and restart the exports: cleat kv edit "+r.Reports+" --ttl 0")
}

// hostsWith returns the hosts that have an export in one of some states.
func hostsWith(rows []Row, selects func(State) bool) (hosts []string) {
	for _, row := range rows {
		if selects(row.State) {
			hosts = append(hosts, row.Host)
		}
	}
	return slices.Compact(hosts)
}

func nameHosts(hosts []string) string {
	const namedMax = 20
	text := cli.Plural(len(hosts), "host") + ": " + strings.Join(hosts[:min(len(hosts), namedMax)], ", ")
	if len(hosts) > namedMax {
		text += ", ..."
	}
	return text
}
