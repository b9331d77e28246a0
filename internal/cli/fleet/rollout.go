package fleet

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// Row is the state of one export, or of an expected host that has none. Unknown fields are null.
type Row struct {
	Host     string     `json:"host"`
	State    State      `json:"state"`
	Applied  *uint64    `json:"applied"`  // the revision that the host has applied
	Revision *uint64    `json:"revision"` // the one that its report is about
	Error    *string    `json:"error"`
	Keys     *string    `json:"keys"`
	Path     *string    `json:"path"`
	Reported *time.Time `json:"reported"`
	Report   *string    `json:"report"` // its key
}

// Rollout compares the reports of the exports that follow any key of Filter with the version at its first read.
type Rollout struct {
	Client         kvclient.Client
	Bucket, Filter string
	Reports        string   // the bucket
	Hosts          []string // if not nil, exactly these count

	Ignored int // the number of reports in the last read whose hosts are not among Hosts

	start *start
}

// start is what a Rollout knows about its first moment, and about the versions since.
type start struct {
	reports, bucket, origin *natskv.Bucket                // opened in this order; origin is bucket unless that is a mirror
	versions                map[string][]kvclient.Version // by filter; each was current at the start or later
}

// Rows reads the reports, and returns them sorted by host.
func (r *Rollout) Rows(ctx context.Context) ([]Row, error) {
	if err := r.begin(ctx); err != nil {
		return nil, err
	}
	entries, err := r.Client.Entries(ctx, r.Reports, ">", false)
	if err != nil {
		return nil, err
	}
	rows, answered, refreshed, ignored := []Row{}, map[string]bool{}, map[string]bool{}, 0
	for key, entry := range entries { // order: sorted below
		rep, ok := parseReport(key, entry.Value())
		if !ok || rep.Bucket != r.Bucket || !subject.Overlap(rep.Keys, r.Filter) {
			continue
		}
		if r.Hosts != nil && !slices.Contains(r.Hosts, rep.Host) {
			ignored++
			continue
		}
		if filter := rep.Version.Filter; !r.start.reached(rep.Version, entry.Revision()) && !refreshed[filter] {
			if err := r.readVersion(ctx, filter); err != nil {
				return nil, err
			}
			refreshed[filter] = true
		}
		rows, answered[rep.Host] = append(rows, newRow(rep, entry, r.start.reached(rep.Version, entry.Revision()))), true
	}
	for _, host := range r.Hosts {
		if !answered[host] {
			rows, answered[host] = append(rows, Row{Host: host, State: NotReported}), true
		}
	}
	slices.SortFunc(rows, func(a, b Row) int {
		if a.Host != b.Host {
			return cmp.Compare(a.Host, b.Host)
		}
		return cmp.Compare(*a.Path, *b.Path) // A host without a report has only one row.
	})
	r.Ignored = ignored
	return rows, r.checkEpochs(ctx)
}

func (r *Rollout) begin(ctx context.Context) (err error) {
	if r.start != nil {
		return nil
	}
	if !kv.ValidPattern(r.Filter) {
		return kvclient.Explain(jetstream.ErrInvalidKey, r.Bucket, r.Filter)
	}
	s := &start{versions: map[string][]kvclient.Version{}}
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

// reached reports whether a host's version is the one of the start, or a later one. stored is the revision of its report.
func (s *start) reached(v kvclient.Version, stored uint64) bool {
	if v.Epoch != s.bucket.History.ID {
		return false
	}
	// A report from before the start cannot be about a later write, unless the disks have gone back to snapshots.
	if v.Revision > s.origin.Info.State.LastSeq && stored > s.reports.Info.State.LastSeq {
		return true
	}
	// The revision tells a host that has seen a key come and go from one that has missed both. It may be higher than the
	// bucket's, whose markers are compacted.
	return slices.ContainsFunc(s.versions[v.Filter], func(known kvclient.Version) bool {
		return v.Digest == known.Digest && v.Revision >= known.Revision
	})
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

func newRow(rep report, entry jetstream.KeyValueEntry, reached bool) Row {
	row := Row{Host: rep.Host, State: rep.State, Applied: rep.Applied, Revision: &rep.Version.Revision, Keys: &rep.Keys, Path: &rep.Path,
		Reported: new(entry.Created().UTC()), Report: new(entry.Key())}
	if !reached {
		row.State = Pending
	}
	if rep.State == Pending { // The host has no outcome yet.
		row.Revision = nil
	}
	if rep.Error != "" {
		row.Error = &rep.Error
	}
	return row
}
