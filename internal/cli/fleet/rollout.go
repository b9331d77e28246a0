package fleet

import (
	"context"
	"fmt"
	"maps"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// restoreWithin is how soon a running export replaces its deleted live report: at the next renewal, and a few requests later.
const restoreWithin = renewInterval + 2*time.Second

// Rollout compares the reports of the exports that follow any key of Filter with the version at its first read.
type Rollout struct {
	Client         kvclient.Client
	Bucket, Filter string
	Reports        string   // the bucket
	Hosts          []string // if not nil, exactly these count
	SkipOffline    bool     // only for Wait

	Notify func(string) // if set, it receives the notes and warnings of a wait

	// These describe the last read.
	Ignored   int                 // the number of exports whose hosts are not among Hosts
	Uncounted map[string][]string // sorted hosts that may get the change through another bucket, by the reason
	returning []string            // hosts whose live report was deleted so recently that they may still restore it
	settling  settling            // only without Hosts

	start   *start
	delayed bool // the user has been told that the wait lets the reports settle
}

// start is what a Rollout knows about its first moment, and about the versions since.
type start struct {
	reports, bucket, origin *natskv.Bucket                // opened in this order; origin is bucket unless that is a mirror
	versions                map[string][]kvclient.Version // by filter; each was current at the start or later
	relations               map[string]relation           // by bucket
}

// Rows reads the reports, and returns them sorted by host.
func (r *Rollout) Rows(ctx context.Context) ([]Row, error) {
	if err := r.begin(ctx); err != nil {
		return nil, err
	}
	reports, err := r.readReports(ctx)
	if err == nil {
		reports, err = r.counted(ctx, current(reports))
	}
	if err != nil {
		return nil, err
	}
	rows, answered, refreshed := []Row{}, map[string]bool{}, map[string]bool{}
	for _, rep := range reports {
		if filter := rep.Version.Filter; r.start.progress(rep) == earlier && !refreshed[filter] {
			if err := r.readVersion(ctx, filter); err != nil {
				return nil, err
			}
			refreshed[filter] = true
		}
		row := newRow(rep, r.start.progress(rep))
		row.Skipped = r.SkipOffline && row.State == Offline
		if v, origin := rep.Version, r.start.origin; row.Skipped && (rep.State.failed() || rep.State == Retrying) &&
			v.Filter == r.Filter && rep.Bucket == origin.Name && v.Epoch == origin.History.ID {
			row.failure = rep.State
		}
		row.stale = rep.revision <= r.start.reports.Info.State.LastSeq
		rows, answered[rep.Host] = append(rows, row), true
	}
	for _, host := range r.Hosts {
		if !answered[host] {
			rows, answered[host] = append(rows, Row{Host: host, State: NotReported}), true
		}
	}
	slices.SortFunc(rows, compareRows)
	return rows, r.checkEpochs(ctx)
}

// readReports returns the reports about the rollout's keys in any bucket, and sets r.returning and r.settling.
func (r *Rollout) readReports(ctx context.Context) (reports []storedReport, _ error) {
	entries := map[string]*natskv.Entry{}
	b, err := r.start.reports.Reopen(ctx)
	opened := time.Now()
	if err == nil {
		err = b.Scan(ctx, natskv.WatchOptions{Filter: ">", Resume: true}, func(e *natskv.Entry) { entries[e.Key] = e })
	}
	if err != nil {
		return nil, kvclient.Explain(err, r.Reports, ">")
	}
	if r.Hosts == nil {
		reset, err := lastReset(ctx, b) // After the scan, so that it includes any purge that has affected it.
		if err != nil {
			return nil, kvclient.Explain(err, r.Reports, ">")
		}
		r.settling.observe(reset, b.Info.TimeStamp, opened)
	}
	r.returning = nil
	for _, key := range slices.Sorted(maps.Keys(entries)) {
		e := entries[key]
		if e.Exists() {
			if rep, ok := parseReport(e); ok && subject.Overlap(rep.Keys, r.Filter) {
				reports = append(reports, rep)
			}
		} else if e.Header.Get(api.HeaderLeaseEnd) == "" && b.Info.TimeStamp.Sub(e.Created) < restoreWithin {
			if m := liveKey.FindStringSubmatch(key); m != nil && r.expects(m[2]) {
				r.returning = append(r.returning, m[2])
			}
		}
	}
	return reports, nil
}

func (r *Rollout) expects(host string) bool { return r.Hosts == nil || slices.Contains(r.Hosts, host) }

// counted returns the reports of the expected hosts that follow the bucket or a mirror of it, and records the others.
func (r *Rollout) counted(ctx context.Context, reports []storedReport) (counted []storedReport, _ error) {
	ignored, uncounted := 0, map[string][]string{}
	for _, rep := range reports {
		if !r.expects(rep.Host) {
			if rep.Bucket == r.Bucket {
				ignored++
			}
			continue
		}
		switch rel, err := r.relationOf(ctx, rep.Bucket); {
		case err != nil:
			return nil, err
		case rel.counted:
			counted = append(counted, rep)
		case rel.doubt != "":
			reason := "bucket " + rep.Bucket + " " + rel.doubt
			uncounted[reason] = append(uncounted[reason], rep.Host)
		}
	}
	for reason, hosts := range uncounted { // order: into a map
		slices.Sort(hosts)
		uncounted[reason] = slices.Compact(hosts)
	}
	r.Ignored, r.Uncounted = ignored, uncounted
	return counted, nil
}

func (r *Rollout) begin(ctx context.Context) (err error) {
	if r.start != nil {
		return nil
	}
	if !kv.ValidPattern(r.Filter) {
		return kvclient.Explain(jetstream.ErrInvalidKey, r.Bucket, r.Filter)
	}
	s := &start{versions: map[string][]kvclient.Version{}, relations: map[string]relation{r.Bucket: {counted: true}}}
	if s.reports, err = natskv.Open(ctx, r.Client.JS, r.Reports); err != nil {
		return kvclient.Explain(err, r.Reports, "")
	}
	if s.bucket, err = natskv.Open(ctx, r.Client.JS, r.Bucket); err == nil {
		s.origin, err = s.bucket.Origin(ctx) // A mirror may not have the change yet.
	}
	if err != nil {
		return kvclient.Explain(err, r.Bucket, "")
	}
	if r.Hosts == nil { // A hidden report could be that of a host which is behind.
		if err := r.Client.RequireAll(ctx, r.Reports, ">", "a rollout without --hosts"); err != nil {
			return err
		}
	}
	r.start = s
	return nil
}

// readVersion adds the current version of a filter to the known ones.
func (r *Rollout) readVersion(ctx context.Context, filter string) error {
	s := r.start
	if !kv.ValidPattern(filter) { // One damaged report stays pending, and does not hide the others.
		return nil
	}
	if s.versions[filter] == nil {
		if err := r.Client.RequireAll(ctx, s.origin.Name, filter, "a rollout"); err != nil {
			return err
		}
	}
	_, v, err := r.Client.VersionedEntries(ctx, s.origin.Name, filter, kvclient.WatchOptions{NoValues: true})
	if err == nil && !slices.Contains(s.versions[filter], v) {
		s.versions[filter] = append(s.versions[filter], v)
	}
	return err
}

// progress compares the version of a report with the one of the start.
func (s *start) progress(rep storedReport) progress {
	v := rep.Version
	if rep.Bucket == s.bucket.Name && v.Epoch != s.bucket.History.ID { // Any other bucket is a mirror, with its own epoch.
		return earlier
	}
	// A report from before the start cannot be about a later write, unless the disks have gone back to snapshots. The
	// revisions of a mirror prove nothing either, because they may be from before its origin was recreated.
	newer := v.Revision > s.origin.Info.State.LastSeq
	if newer && rep.revision > s.reports.Info.State.LastSeq && rep.Bucket == s.origin.Name {
		return later
	}
	// The revision tells a host that has seen a key come and go from one that has missed both. It may be higher than the
	// bucket's, whose markers are compacted.
	i := slices.IndexFunc(s.versions[v.Filter], func(known kvclient.Version) bool {
		return v.Digest == known.Digest && v.Revision >= known.Revision
	})
	switch {
	case i < 0:
		return earlier
	case i > 0, newer:
		return later
	}
	return awaited
}

// checkEpochs fails if a bucket has lost writes since the start, because the awaited version or a report may be among them.
func (r *Rollout) checkEpochs(ctx context.Context) error {
	for _, was := range slices.Compact([]*natskv.Bucket{r.start.reports, r.start.bucket, r.start.origin}) {
		now, err := was.Reopen(ctx)
		if err != nil {
			return kvclient.Explain(err, was.Name, "")
		}
		if now.History.ID != was.History.ID {
			return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("bucket %s was recreated or restored during the rollout", was.Name),
				Hints: []string{"check that it has your change, and run this command again"}}
		}
	}
	return nil
}
