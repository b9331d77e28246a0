package main

import (
	"context"
	"fmt"
	"math"
	"time"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

const keyTTLUsage = "the key's TTL; requires a bucket with --marker-ttl"

// addTTLFlag adds --ttl to a command that writes one key.
func (k *kvCommand) addTTLFlag(cmd *cobra.Command, usage string) {
	cmd.Flags().Var(cli.NewDuration(&k.ttl, 0), "ttl", usage)
	cmd.PreRunE = func(*cobra.Command, []string) error {
		switch {
		case k.ttl < 0:
			return cli.Usagef("invalid --ttl %v: a TTL cannot be negative; 0 means no expiry", k.ttl)
		case k.ttl > 0 && k.ttl < time.Second:
			return cli.Usagef("invalid --ttl %v: a key's TTL is at least 1s", k.ttl)
		case k.ttl > api.DurationMax:
			return cli.Usagef("invalid --ttl: a key's TTL is at most %dd", api.DurationMax/(24*time.Hour))
		}
		return nil
	}
}

// checkDurations refuses the durations of `kv add` and `kv edit` that no server accepts.
func (b *bucketFlags) checkDurations() error {
	outside := func(d, least, most time.Duration) bool { return d != 0 && (d < least || d > most) }
	const ages = "use 1s to 3650d, or 0 to turn it off"
	switch {
	case b.ttl < 0 || b.markerTTL < 0:
		return cli.Usagef("invalid --ttl or --marker-ttl: a TTL cannot be negative; 0 means no expiry")
	case outside(b.ttl, api.MaxAgeMin, math.MaxInt64):
		return cli.Usagef("invalid --ttl %v: a bucket's TTL is at least %v", b.ttl, api.MaxAgeMin)
	case outside(b.markerTTL, time.Second, math.MaxInt64):
		return cli.Usagef("invalid --marker-ttl %v: use at least 1s", b.markerTTL)
	case outside(b.retain.window, time.Second, api.AgeMax):
		return cli.Usagef("invalid --retain: " + ages)
	case outside(b.compactAfter.age, time.Second, api.AgeMax):
		return cli.Usagef("invalid --compact-after: " + ages)
	}
	return nil
}

// warnOfExtendedTTL warns if a key will not live as long as --ttl says: the bucket has extended the TTL, or has a
// shorter one of its own. Every command with addTTLFlag calls it after its write.
func (r *clientRun) warnOfExtendedTTL(ctx context.Context, bucket string) {
	if r.TTL == 0 {
		return
	}
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return // The write has succeeded, so the command must not fail.
	}
	switch cfg := b.WriteConfig(ctx); {
	case cfg == nil:
	case kvclient.RulesOf(cfg).Effect(kvclient.Lifetime{}, kvclient.Write{TTL: r.TTL}).Expiry == api.ExpiryBucketTTL:
		origin, _ := kv.BucketName(cfg.Name)
		fmt.Fprintf(cli.Stderr, "cleat: warning: the key expires after %s, not %s, because the bucket's TTL is shorter\n  to raise it for all keys: %s\n",
			shortDuration(cfg.MaxAge), shortDuration(r.TTL), r.Target.Command("cleat", "kv", "edit", origin, "--ttl", shortDuration(r.TTL)))
	case r.TTL < b.ShortestTTL(cfg):
		r.warnOfShortestTTL(cfg, fmt.Sprintf("the TTL is %s, not %s", shortDuration(b.ShortestTTL(cfg)), shortDuration(r.TTL)))
	}
}

// warnOfMarkerTTL warns if the flags of `kv add` or `kv edit` make a bucket extend short TTLs.
func (r *clientRun) warnOfMarkerTTL(ctx context.Context, flags *bucketFlags, bucket string) {
	if !flags.set.Changed("marker-ttl") && !flags.set.Changed("history") {
		return
	}
	b, err := natskv.Open(ctx, r.JS, bucket)
	if err != nil {
		return // The change has succeeded, so the command must not fail.
	}
	if shortest := b.ShortestTTL(&b.Info.Config); shortest > time.Second {
		r.warnOfShortestTTL(&b.Info.Config, "no key can have a TTL below "+shortDuration(shortest))
	}
}

func (r *clientRun) warnOfShortestTTL(cfg *jetstream.StreamConfig, effect string) {
	bucket, _ := kv.BucketName(cfg.Name)
	fmt.Fprintf(cli.Stderr, "cleat: warning: %s, because on this server a bucket with history extends TTLs to its marker TTL\n  to allow shorter ones: %s\n",
		effect, r.Target.Command("cleat", "kv", "edit", bucket, "--marker-ttl", "1s"))
}
