package main

import (
	"context"
	"fmt"
	"maps"
	"math"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/clusterview"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

func (k *kvCommand) infoCommand() *cobra.Command {
	return &cobra.Command{
		Use:               "info [bucket]",
		Aliases:           []string{"view", "status"},
		Short:             "Show a bucket's configuration and state",
		Long:              "Shows a bucket's configuration and state. Without a name, it prompts for a bucket.",
		Example:           `  cleat kv info CONFIG`,
		Args:              cli.Args("[bucket]"),
		ValidArgsFunction: k.completeBucket,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			if len(args) == 0 || args[0] == "" {
				bucket, err := r.selectBucket(ctx)
				if err != nil {
					return cli.WithHints(err, "show a bucket: cleat kv info BUCKET", "show the servers: cleat cluster status")
				}
				args = []string{bucket}
			}
			kv, err := r.JS.KeyValue(ctx, args[0])
			if err != nil {
				return kvclient.Explain(err, args[0], "")
			}
			return r.showStatus(ctx, kv)
		}),
	}
}

func (r *clientRun) selectBucket(ctx context.Context) (string, error) {
	names, err := r.BucketNames(ctx)
	if err != nil {
		return "", kvclient.Explain(err, "", "")
	}
	if len(names) == 0 {
		return "", &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("no KV buckets found"),
			Hints: []string{"create one: cleat kv add NAME"}}
	}
	return r.ask.Select(ctx, "Select a Bucket", names)
}

// streamInfo is the state of the stream behind a bucket.
func streamInfo(ctx context.Context, kv jetstream.KeyValue) (*jetstream.StreamInfo, error) {
	status, err := kv.Status(ctx)
	if err != nil {
		return nil, kvclient.Explain(err, kv.Bucket(), "")
	}
	s, ok := status.(*jetstream.KeyValueBucketStatus)
	if !ok {
		return nil, fmt.Errorf("bucket %s is kept in %s, not in JetStream", kv.Bucket(), status.BackingStore())
	}
	return s.StreamInfo(), nil
}

// settleTime is how long the replicas of a new bucket have to follow their leader before they are shown
// as outdated. They take a moment; a user would take it for a fault.
const settleTime = time.Second

// settle waits for that.
func (r *clientRun) settle(ctx context.Context, kv jetstream.KeyValue) {
	for end := time.Now().Add(settleTime); time.Now().Before(end) && ctx.Err() == nil; time.Sleep(20 * time.Millisecond) {
		info, err := streamInfo(ctx, kv)
		if err != nil || info.Cluster == nil || info.Cluster.Leader != "" &&
			!slices.ContainsFunc(info.Cluster.Replicas, func(p *jetstream.PeerInfo) bool { return !p.Current && !p.Offline }) {
			return
		}
	}
}

// afterChange rewrites an "unavailable" error from the status read that follows a successful create, edit or restore.
// The default hint for that error says "nothing was changed", which would be false here.
func afterChange(err error, bucket, change string) error {
	if code := cli.ExitCode(err); code == cli.ExitUnavailable {
		return &cli.Error{Code: code, Err: fmt.Errorf("bucket %s was %s, but is unavailable now: %w", bucket, change, err),
			Hints: []string{"check its servers: cleat cluster check"}}
	}
	return err
}

// bucketInfo is a stream's info with the fields that only cleat reports. They are nil if the server omits them.
type bucketInfo struct {
	jetstream.StreamInfo
	Window    *api.WindowInfo `json:"retention_window"`
	KeyCounts *api.KeyCounts  `json:"key_counts"`
	History   *api.History    `json:"cleat_history"`
}

func (r *clientRun) bucketInfo(ctx context.Context, bucket string) (*bucketInfo, error) {
	info, subject := new(bucketInfo), "STREAM.INFO."+kv.StreamName(bucket)
	err := r.Request(ctx, subject, api.StreamInfoRequest{KeyCounts: true}, info)
	if natskv.HasCode(err, api.ErrInvalidJSON.ErrCode) { // The server is nats-server.
		err = r.Request(ctx, subject, api.StreamInfoRequest{}, info)
		if info.Config.Metadata[api.MetadataCompactAfter] != "" {
			note("warning: the server ignores " + api.MetadataCompactAfter + ", which needs cleat")
		}
	}
	return info, kvclient.Explain(err, bucket, "")
}

// showStatus shows a bucket's configuration and state.
func (r *clientRun) showStatus(ctx context.Context, kv jetstream.KeyValue) error {
	info, err := r.bucketInfo(ctx, kv.Bucket())
	if err != nil {
		return err
	}
	if info.Mirror != nil || len(info.Sources) > 0 {
		warnOfMissedChanges(ctx, r.Client, kv.Bucket())
	}
	r.warnOfUnmovedKeys(ctx, kv.Bucket(), info)
	if reason := singleReason(&info.Config); reason != "" {
		note(kvclient.DescribeSingleReplica(r.Target, info.Config.Name, reason))
	}
	if r.out.Structured() {
		return r.out.Object(newInfoRecord(kv.Bucket(), info))
	}
	s := cli.NewSections(fmt.Sprintf("Information for Key-Value Store Bucket %s created %s",
		kv.Bucket(), cli.Time(info.Created)))
	addConfiguration(s, kv.Bucket(), info)
	addWindow(s, info)
	addBranch(s, info.History)
	addOrigins(s, &info.StreamInfo)
	if meta := userMetadata(info.Config.Metadata); len(meta) > 0 {
		s.Title("Metadata")
		for _, key := range slices.Sorted(maps.Keys(meta)) {
			s.Add(key, meta[key])
		}
	}
	addCluster(s, info.Cluster)
	s.Render(r.out, r.style)
	return nil
}

func addConfiguration(s *cli.Sections, bucket string, info *bucketInfo) {
	c := &info.Config
	s.Title("Configuration")
	s.Add("Bucket Name", bucket)
	s.Add("History Kept", cli.Comma(c.MaxMsgsPerSubject))
	s.Add("Values Stored", cli.Comma(info.State.Msgs))
	if n := info.KeyCounts; n != nil {
		s.Add("Live Keys", cli.Comma(n.Live))
		s.Add("Delete Markers", cli.Comma(n.Markers))
	}
	s.Add("Compressed", c.Compression != jetstream.NoCompression)
	s.Add("Per-Key TTL Supported", c.SubjectDeleteMarkerTTL > 0)
	if c.SubjectDeleteMarkerTTL > 0 {
		s.Add("Limit Marker TTL", cli.Age(c.SubjectDeleteMarkerTTL))
	}
	s.Add("Backing Store Kind", "JetStream")
	if c.Description != "" {
		s.Add("Description", c.Description)
	}
	s.Add("Bucket Size", cli.Bytes(info.State.Bytes))
	s.Add("Maximum Bucket Size", limit(c.MaxBytes))
	s.Add("Maximum Value Size", limit(int64(c.MaxMsgSize)))
	if c.MaxAge > 0 {
		s.Add("Maximum Age", cli.Age(c.MaxAge))
	} else {
		s.Add("Maximum Age", "unlimited")
	}
	switch c.Retention {
	case jetstream.InterestPolicy:
		s.Add("Retention Policy", "interest (a value is dropped unless a consumer still has to acknowledge it)")
	case jetstream.WorkQueuePolicy:
		s.Add("Retention Policy", "workqueue (a consumer's acknowledgment removes the value)")
	}
	if c.Discard == jetstream.DiscardOld {
		s.Add("Discard Policy", "old (a full bucket drops its oldest revisions, even current values)")
	}
	s.Add("JetStream Stream", c.Name)
	s.Add("Storage", storageName(c))
	switch c.Metadata[api.MetadataReads] {
	case api.ReadsLease:
		s.Add("Reads", "linearizable, with read leases")
	case api.ReadsStale:
		s.Add("Reads", "may be stale")
	}
	if p := c.RePublish; p != nil && p.HeadersOnly {
		s.Add("Republishing Headers", p.Source+" to "+p.Destination)
	} else if p != nil {
		s.Add("Republishing", p.Source+" to "+p.Destination)
	}
}

func limit(bytes int64) string {
	if bytes < 0 {
		return "unlimited"
	}
	return cli.Bytes(uint64(bytes))
}

func storageName(c *jetstream.StreamConfig) string {
	if engine(c) == api.StorageRocksDB {
		return "RocksDB"
	}
	return c.Storage.String()
}

// warnOfMissedChanges warns if a bucket is a copy that has missed changes for good. It ignores errors, because a user
// may read keys without being allowed to read the bucket's state.
func warnOfMissedChanges(ctx context.Context, c kvclient.Client, bucket string) {
	var info struct {
		Mirror  *api.StreamSourceInfo
		Sources []*api.StreamSourceInfo
	}
	_ = c.Request(ctx, "STREAM.INFO."+kv.StreamName(bucket), api.StreamInfoRequest{}, &info)
	for _, origin := range append(info.Sources, info.Mirror) {
		if origin != nil && origin.Missed != nil {
			note(fmt.Sprintf("warning: bucket %s %s changes of %s, so it may hold values that were deleted or purged there; see: %s",
				bucket, clusterview.HasMissed(origin), kv.Label(origin.Name), c.Target.Command("cleat", "cluster", "check")))
		}
		if origin != nil && origin.Skipped != nil {
			note(fmt.Sprintf("warning: bucket %s, a copy of %s, %s", bucket, kv.Label(origin.Name),
				clusterview.SkippedAdvice(kv.StreamName(bucket), origin.Skipped)))
		}
	}
}

// addOrigins adds where a mirror or a bucket with sources has its values from.
func addOrigins(s *cli.Sections, info *jetstream.StreamInfo) {
	add := func(label string, state *jetstream.StreamSourceInfo, configured []*jetstream.StreamSource) {
		o := newOriginRecord(state, configured)
		s.Add(label, o.Bucket)
		if o.ExternalAPI != "" {
			s.Add("External API", o.ExternalAPI)
		}
		s.Add("Last Seen", seen(state.Active, "never"))
		s.Add("Lag", cli.Comma(o.Lag))
		if o.Error != "" {
			s.Add("Error", o.Error)
		}
	}
	if info.Mirror != nil {
		s.Title("Mirror Information")
		add("Origin Bucket", info.Mirror, []*jetstream.StreamSource{info.Config.Mirror})
	}
	if len(info.Sources) > 0 {
		s.Title("Sources Information")
		for _, source := range info.Sources {
			add("Source Bucket", source, info.Config.Sources)
		}
	}
}

// seen is how long ago something was seen, or never.
func seen(d time.Duration, never string) string {
	if d <= 0 || d == math.MaxInt64 {
		return never
	}
	return cli.Age(d)
}

func addCluster(s *cli.Sections, c *jetstream.ClusterInfo) {
	if c == nil || c.Name == "" && len(c.Replicas) == 0 {
		return // A server alone leads all it has.
	}
	s.Title("Cluster Information")
	s.Add("Name", c.Name)
	s.Add("Leader", c.Leader)
	offline := 0
	for _, p := range c.Replicas {
		s.Add("Replica", replicaState(p))
		if p.Offline {
			offline++
		}
	}
	if offline > 0 {
		s.Add("Status", "degraded, "+cli.Plural(offline, "replica")+" offline")
	}
}

func replicaState(p *jetstream.PeerInfo) string {
	state := []string{p.Name, "outdated"}
	if p.Current {
		state[1] = "current"
	}
	if p.Offline {
		state = append(state, "OFFLINE")
	}
	if ago := seen(p.Active, ""); ago != "" {
		state = append(state, "seen "+ago+" ago")
	} else {
		state = append(state, "not seen")
	}
	switch {
	case p.Lag == 1:
		state = append(state, "1 operation behind")
	case p.Lag > 1:
		state = append(state, cli.Comma(p.Lag)+" operations behind")
	}
	return strings.Join(state, ", ")
}
