package kvclient

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A backup keeps the values that were purged after it, such as the session of a user who has logged out. A rollback
// from it brings them back only if its filter asks for them.

// The reasons for which a saved value is held back.
const (
	skipPurged   = "purged"
	skipVanished = "it had a TTL and is gone, so it may have been purged"
)

// removedSince returns a reason for each saved value that was purged since, or may have been.
func (c Past) removedSince(ctx context.Context, b *natskv.Bucket, filter string, then *Saved, now []api.PastEntry) (map[string]string, error) {
	purged, err := c.purgedSince(ctx, b, filter, then.AsOf)
	if err != nil {
		return nil, err
	}
	accounted := make(map[string]bool, len(now)) // the keys that have a value, or that a client has deleted
	for i := range now {
		accounted[now[i].Key] = !now[i].Expiry
	}
	removed := map[string]string{}
	for i := range then.Entries {
		e := &then.Entries[i]
		temporary := e.TTL > 0 || (e.TTL == 0 && then.MaxAge > 0)
		switch {
		case e.Deleted, e.Erased, e.Leased, e.Expired: // It is not restored anyway.
		case purged[e.Key]:
			removed[e.Key] = skipPurged
		case temporary && !accounted[e.Key] && then.Unfiltered: // The marker of a logout is often as short-lived.
			removed[e.Key] = skipVanished
		}
	}
	return removed, nil
}

// purgedSince returns the keys that have a client's purge marker in their history or in the retention window.
func (c Past) purgedSince(ctx context.Context, b *natskv.Bucket, filter string, since time.Time) (map[string]bool, error) {
	purged := map[string]bool{}
	collect := func(e *Entry) error {
		if e.Operation() == jetstream.KeyValuePurge && !e.expiry {
			purged[e.Key()] = true
		}
		return nil
	}
	c.Tolerate(api.ReadAtSubject)
	o := ChangeOptions{Since: Moment{when: cli.When{Time: since}}, Retained: true, NoValues: true}
	err := c.Changes(ctx, b, filter, o, collect)
	if b.Retains() && WindowUnreadable(err) {
		o.Retained = false
		err = c.Changes(ctx, b, filter, o, collect)
	}
	return purged, err
}

// explainHeldBack gives the keys that a plan has skipped as erased their reasons, and says how to restore them.
func (c Past) explainHeldBack(plan *Rollback, removed map[string]string, flags []string) {
	var purged, vanished string
	for i := range plan.Skipped {
		s := &plan.Skipped[i]
		s.Reason = cmp.Or(removed[s.Key], s.Reason)
		switch removed[s.Key] {
		case skipPurged:
			purged = cmp.Or(purged, s.Key)
		case skipVanished:
			vanished = cmp.Or(vanished, s.Key)
		}
	}
	command := func(filter string) string {
		return cli.Words(slices.Concat([]string{"cleat", "kv", "rollback", c.Bucket, filter}, c.At.Flag(), flags)...)
	}
	if key := cmp.Or(purged, vanished); key != "" {
		plan.Hints = append(plan.Hints, "to bring such a key back, name it or give a filter for it: "+command(key))
	}
	if vanished != "" {
		plan.Hints = append(plan.Hints, "to bring back all that are gone without a purge marker: "+command(">"))
	}
}

// warnOfRevived names the purged keys that a plan restores.
func (c Past) warnOfRevived(plan *Rollback, removed map[string]string) {
	var keys []string
	for _, change := range plan.Changes {
		if removed[change.Key] != "" {
			keys = append(keys, change.Key)
		}
	}
	if len(keys) > 0 {
		c.warn(fmt.Sprintf("the filter brings back %s that a purge has erased: %s", cli.Plural(len(keys), "value"), cli.List(keys)))
	}
}

// AskForAllKeys gives the command line of a rollback the filter ">" if it has none, provided that needed is set. A
// rollback from a backup would otherwise skip the keys that had a TTL and are gone.
func AskForAllKeys(rollback []string, needed bool) []string {
	const filterAt = 4
	if !needed || rollback[filterAt] != "--to" {
		return rollback
	}
	return slices.Insert(rollback, filterAt, ">")
}
