package main

import (
	"context"
	"fmt"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
)

// finishPromotion completes the conversion of a mirror into an ordinary bucket, after its configuration was updated.
// before describes the bucket before that update.
func (r *clientRun) finishPromotion(ctx context.Context, bucket string, before *jetstream.StreamInfo) error {
	if origin := before.Config.Mirror; origin != nil {
		note(fmt.Sprintf("warning: if %s replaces %s, the origin must stay stopped; otherwise both accept writes and grant the same locks",
			bucket, kv.Label(origin.Name)))
		if s, err := r.JS.Stream(ctx, kv.StreamName(bucket)); err == nil && s.CachedInfo().State.LastSeq < before.State.LastSeq+api.RevisionJump {
			note("warning: the servers did not advance the revision, because they are not all upgraded; the origin's fencing tokens may be issued again")
		}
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
