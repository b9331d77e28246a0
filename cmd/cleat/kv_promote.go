package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

// finishPromotion completes the conversion of a mirror into an ordinary bucket, after its configuration was updated.
// before describes the bucket before that update.
func (r *clientRun) finishPromotion(ctx context.Context, bucket string, before *jetstream.StreamInfo) error {
	if origin := before.Config.Mirror; origin != nil {
		note(fmt.Sprintf("warning: if %s replaces %s, the origin must stay stopped; otherwise both accept writes and grant the same locks",
			bucket, kv.Label(origin.Name)))
		if m := before.Mirror; m != nil && m.Lag > 0 {
			note(fmt.Sprintf("warning: %s was behind its origin, and lacks at least %s", bucket, cli.Plural(int(m.Lag), "change")))
		}
		r.warnOfOldServers(ctx, bucket, before)
	}
	moved, err := r.AdoptMirroredKeys(ctx, bucket)
	if err != nil {
		return &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("%s is no longer a mirror, but some keys are still stored under its origin's name: %w", bucket, err),
			Hints: []string{"continue with: cleat kv edit " + cli.Words(bucket) + " --no-mirror"}}
	}
	if moved > 0 {
		note(fmt.Sprintf("moved %s from the origin's name to %s, with new revisions and without history", cli.Plural(moved, "key"), bucket))
	}
	return nil
}

// warnOfUnmovedKeys warns if a promotion was interrupted, or was done by another tool.
func (r *clientRun) warnOfUnmovedKeys(ctx context.Context, bucket string, info *bucketInfo) {
	ctx, cancel := context.WithTimeout(ctx, settleTime) // A denied request gets no reply.
	defer cancel()
	if info.State.Msgs > 0 && info.State.FirstSeq <= info.History.LastMirrored() && r.HasUnmovedKeys(ctx, bucket) {
		note(fmt.Sprintf("warning: %s still stores keys under its origin's name, where clients do not find them; finish its promotion: %s",
			bucket, r.Target.Command("cleat", "kv", "edit", bucket, "--no-mirror")))
	}
}

// warnOfOldServers names what a promotion has not done, because the servers do not support it.
func (r *clientRun) warnOfOldServers(ctx context.Context, bucket string, before *jetstream.StreamInfo) {
	after, err := r.CopyInfo(ctx, bucket)
	if err != nil {
		return // Moving the keys reports it.
	}
	if after.State.LastSeq < before.State.LastSeq+api.RevisionJump {
		note("warning: the servers did not advance the revision, because they are not all upgraded; the origin's fencing tokens may be issued again")
	}
	if after.KeyEndFrom == 0 && before.State.Msgs > 0 {
		note("warning: keys that had a TTL in the origin may expire at another time or never, because keeping their deadlines needs cleat's cluster format 16")
	}
}

// inheritKeyTTLs gives a promoted mirror its origin's settings for per-key TTLs, unless flags name them. A mirror cannot
// have them, and without them the next write would make a session permanent.
func (b *bucketFlags) inheritKeyTTLs(cfg *jetstream.StreamConfig, origin api.OriginRules) {
	if !origin.KeyTTLs {
		return
	}
	cfg.AllowMsgTTL = true
	if !cli.Changed(b.set, "marker-ttl") {
		cfg.SubjectDeleteMarkerTTL = cmp.Or(origin.MarkerTTL, cfg.SubjectDeleteMarkerTTL)
	}
	if origin.KeepTTL && !cli.Changed(b.set, "keep-ttl") {
		cfg.Metadata[api.MetadataKeepTTL] = "true"
	}
}

// noteOriginTTLs warns if a promoted mirror cannot take over its origin's settings for TTLs.
func noteOriginTTLs(bucket string, before *jetstream.StreamInfo, cfg *jetstream.StreamConfig, origin api.OriginRules) {
	if before.Config.Mirror != nil && before.State.Msgs > 0 && origin == (api.OriginRules{}) && cfg.SubjectDeleteMarkerTTL == 0 {
		note(fmt.Sprintf("warning: the origin has not reported its settings; if it had --marker-ttl or --keep-ttl, give them to %s too", bucket))
	}
}

// promotedTTL returns the TTL that a mirror must have after its promotion: that of --ttl, or else no more than its origin's.
func (b *bucketFlags) promotedTTL(cfg *jetstream.StreamConfig, origin api.OriginRules) time.Duration {
	if cli.Changed(b.set, "ttl") {
		return cfg.MaxAge
	}
	return origin.Shorter(cfg.MaxAge)
}

// withExplicitTTL returns the update to send. The server gives a promoted mirror its origin's TTL unless the update changes
// the TTL, so a --ttl that repeats the current one is first sent as a longer one. setPromotedTTL corrects it.
func (b *bucketFlags) withExplicitTTL(cfg jetstream.StreamConfig, before *jetstream.StreamInfo, origin api.OriginRules) jetstream.StreamConfig {
	if cli.Changed(b.set, "ttl") && cfg.MaxAge == before.Config.MaxAge && origin.Shorter(cfg.MaxAge) != cfg.MaxAge {
		cfg.MaxAge = api.DurationMax
	}
	return cfg
}

var errTTLIsSet = errors.New("the bucket has that TTL")

// setPromotedTTL sets the TTL of a promoted mirror, unless the promotion has done so.
func (r *clientRun) setPromotedTTL(ctx context.Context, bucket string, ttl time.Duration, origin api.OriginRules) error {
	if origin.MaxAge == 0 {
		return nil
	}
	err := r.API().EditBucket(ctx, bucket, func(current *jetstream.StreamInfo) (jetstream.StreamConfig, error) {
		cfg := current.Config
		if cfg.MaxAge == ttl {
			return cfg, errTTLIsSet
		}
		cfg.MaxAge, cfg.Duplicates = ttl, min(cfg.Duplicates, duplicateWindow(ttl))
		return cfg, nil
	})
	if err == nil || errors.Is(err, errTTLIsSet) {
		return nil
	}
	return cli.WithHints(fmt.Errorf("%s is no longer a mirror, but its TTL is not set: %w", bucket, err),
		"continue with: "+r.Target.Command("cleat", "kv", "edit", bucket, "--no-mirror", "--ttl", ttl.String()))
}

// touchedRecord is the output of `kv touch --moved`.
type touchedRecord struct {
	Bucket string `json:"bucket"`
	Keys   int    `json:"keys"`
}

func (r *clientRun) touchMoved(ctx context.Context, bucket string) error {
	r.warnOfHiddenKeys(ctx, bucket, ">")
	n, err := r.TouchMoved(ctx, bucket)
	if err != nil {
		return cli.WithHints(kvclient.Explain(err, bucket, ""), "the command has rewritten "+cli.Plural(n, "key")+", and is safe to repeat")
	}
	if r.out.Structured() {
		return r.out.Object(touchedRecord{bucket, n})
	}
	r.out.Printf("Applied the TTL of bucket %s to %s\n", bucket, cli.Plural(n, "moved key"))
	return nil
}
