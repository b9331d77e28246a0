package kvclient

import (
	"context"
	"fmt"
	"slices"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/natskv"
)

// A put replaces a key's lease, session and TTL along with its value. The commands warn when that was not asked for.

const (
	priorShare          = 2 // divides the timeout for the reads before a write
	lifetimeWarningsMax = 10
)

// overwrite is a put with the entry that it replaces, whose revision is 0 if there is none or it is unknown.
type overwrite struct {
	prior  natskv.Entry
	header nats.Header
}

func (o *overwrite) effect(rules LifetimeRules) Effect {
	requested := lifetimeIn(o.header)
	return rules.Effect(lifetimeOf(&o.prior), Write{Key: o.prior.Key, TTL: requested.TTL, Lease: requested.Lease})
}

// rules returns the rules for the writer's puts. They are unknown, and zero, if the origin of a mirror does not answer.
func (w *Writer) rules(ctx context.Context) (_ LifetimeRules, known bool) {
	cfg := w.bucket.WriteConfig(ctx)
	if cfg == nil {
		return LifetimeRules{}, false
	}
	return RulesOf(cfg), true
}

// checkPriors reads the entries that puts are about to replace, and refuses to take over an ephemeral key.
func (w *Writer) checkPriors(ctx context.Context, rules LifetimeRules, puts []overwrite) error {
	err := w.readPriors(ctx, puts)
	ephemeral := slices.ContainsFunc(puts, func(o overwrite) bool { return rules.isEphemeral(o.prior.Key) })
	if err != nil && ephemeral && !natskv.Denied(err) { // For other keys, the failure costs only a warning.
		return &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("nothing was written: cannot read who owns the ephemeral keys: %w", err)}
	}
	return w.client.refuseTakeovers(ctx, w.bucket, rules, puts)
}

// readPriors fills in the entries that puts are about to replace. It reads only keys that the server has reported as
// gettable, so that a write-only user causes no permission violation. It stops at the first error.
func (w *Writer) readPriors(ctx context.Context, puts []overwrite) error {
	c, b := w.client, w.bucket
	if c.Warn == nil || len(puts) == 0 || w.gettable == "" {
		return nil
	}
	gettable := w.gettable.Matcher()
	c.Tolerate(".GET." + b.Info.Config.Name) // Otherwise a write that times out would be reported as denied.
	ctx, cancel := context.WithTimeout(ctx, c.Timeout/priorShare)
	defer cancel()
	ctx, fail := context.WithCancelCause(ctx)
	defer fail(nil)
	read := func(puts []overwrite) {
		for i := 0; i < len(puts) && ctx.Err() == nil; i++ {
			if !gettable(b.ReadSubject(puts[i].prior.Key)) {
				continue
			}
			if e, err := b.Last(ctx, puts[i].prior.Key); err != nil {
				fail(err)
			} else {
				puts[i].prior = *e
			}
		}
	}
	read(puts[:1]) // Alone, because a leaf node may deny what its hub has reported as gettable.
	var readers sync.WaitGroup
	for share := range slices.Chunk(puts[1:], len(puts)/writersMax+1) {
		readers.Go(func() { read(share) })
	}
	readers.Wait()
	return context.Cause(ctx)
}

// warnOfLifetimes warns of the stored puts that have changed who owns their key or how long it lives.
func (c Client) warnOfLifetimes(ctx context.Context, b *natskv.Bucket, puts []overwrite) {
	if c.Warn == nil || len(puts) == 0 {
		return
	}
	origin := b.WriteConfig(ctx)
	if origin == nil {
		return
	}
	rules, warnings := RulesOf(origin), 0
	for i := range puts {
		if change := puts[i].lifetimeWarning(rules); change != "" {
			warnings++
			if warnings <= lifetimeWarningsMax {
				c.Warn("key " + puts[i].prior.Key + " " + change)
			}
		}
	}
	if warnings > lifetimeWarningsMax {
		c.Warn(fmt.Sprintf("the owner or lifetime of %d keys in all has changed", warnings))
	}
}

// WarnOfZeroTTL says what a write with --ttl 0 has done. Users expect it to end the key immediately, or to make it
// permanent, but it is a write without a TTL.
func (w *Writer) WarnOfZeroTTL(ctx context.Context, key string) {
	text := "--ttl 0 is the same as no --ttl"
	switch cfg := w.bucket.WriteConfig(ctx); {
	case cfg == nil:
	case natskv.ConfigOf(cfg).KeepsTTL():
		text += ": the bucket has --keep-ttl, so key " + key + " keeps and restarts its TTL, if it had one; to remove a TTL, delete the key first"
	case cfg.MaxAge > 0:
		text += fmt.Sprintf(": key %s has no TTL of its own, and expires after the bucket's TTL of %v", key, cfg.MaxAge)
	default:
		text += ": key " + key + " has no TTL, so it does not expire"
	}
	w.client.Warn(text)
}

// lifetimeWarning describes the put's side effect on its key, or returns "".
func (o *overwrite) lifetimeWarning(rules LifetimeRules) string {
	was, is := lifetimeOf(&o.prior), o.effect(rules)
	switch {
	case is.Session != "":
		return fmt.Sprintf("is ephemeral and now belongs to this command's connection, so it will be deleted %v after the command ends", rules.sessionTTL)
	case was.Session != "":
		return "no longer belongs to the connection that wrote it, and will outlive it"
	case was.Lease != "" && is.Lease == "":
		return fmt.Sprintf("no longer belongs to lease %s, and will outlive it; to keep a key attached, put it with --lease %[1]s", was.Lease)
	case was.Lease != "" && is.Lease != was.Lease:
		return fmt.Sprintf("has moved from lease %s to lease %s", was.Lease, is.Lease)
	case was.TTL > 0 && is.TTL == 0:
		return fmt.Sprintf("no longer has its TTL of %v; to keep a TTL, put the key with --ttl, or give the bucket --keep-ttl", was.TTL)
	}
	return ""
}
