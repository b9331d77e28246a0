package kvclient

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
)

// A put replaces a key's lease, session and TTL along with its value. The commands warn when that was not asked for.

const (
	priorShare          = 2 // divides the timeout for the reads before a write, whose failure costs only the warning
	lifetimeWarningsMax = 10
)

// overwrite is a put with the entry that it replaces, whose revision is 0 if there is none or it is unknown.
type overwrite struct {
	prior  natskv.Entry
	header nats.Header
}

// readPriors fills in the entries that puts are about to replace. It reads only keys that the server has reported as
// gettable, so that a write-only user causes no permission violation. It stops at the first error.
func (w *Writer) readPriors(ctx context.Context, puts []overwrite) {
	c, b := w.client, w.bucket
	if c.Warn == nil || len(puts) == 0 || w.gettable == "" {
		return
	}
	gettable := w.gettable.Matcher()
	c.Tolerate(".GET." + b.Info.Config.Name) // Otherwise a write that times out would be reported as denied.
	ctx, cancel := context.WithTimeout(ctx, c.Timeout/priorShare)
	defer cancel()
	read := func(puts []overwrite) {
		for i := 0; i < len(puts) && ctx.Err() == nil; i++ {
			if !gettable(b.ReadSubject(puts[i].prior.Key)) {
				continue
			}
			if e, err := b.Last(ctx, puts[i].prior.Key); err != nil {
				cancel()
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
	cfg, warnings := &api.StreamConfig{Metadata: origin.Metadata}, 0
	for i := range puts {
		if change := puts[i].lifetimeChange(cfg); change != "" {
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

// lifetimeChange describes the put's side effect on its key, or returns "".
func (o *overwrite) lifetimeChange(cfg *api.StreamConfig) string {
	var was nats.Header
	if o.prior.Exists() {
		was = o.prior.Header
	}
	lease, oldLease, oldTTL := o.header.Get(api.HeaderLease), was.Get(api.HeaderLease), was.Get(header.TTL)
	switch {
	case lease == "" && slices.ContainsFunc(cfg.EphemeralFilters(), func(f string) bool { return subject.Match(f, o.prior.Key) }):
		return fmt.Sprintf("is ephemeral and now belongs to this command's connection, so it will be deleted %v after the command ends", cfg.SessionTTL())
	case was.Get(api.HeaderSession) != "":
		return "no longer belongs to the connection that wrote it, and will outlive it"
	case oldLease != "" && lease == "":
		return fmt.Sprintf("no longer belongs to lease %s, and will outlive it; to keep a key attached, put it with --lease %[1]s", oldLease)
	case oldLease != "" && lease != oldLease:
		return fmt.Sprintf("has moved from lease %s to lease %s", oldLease, lease)
	case oldTTL != "" && oldTTL != "never" && o.header.Get(header.TTL) == "" && !cfg.KeepsTTL():
		if strings.Trim(oldTTL, "0123456789") == "" { // A bare number is in seconds.
			oldTTL += "s"
		}
		return fmt.Sprintf("no longer has its TTL of %s; to keep a TTL, put the key with --ttl, or give the bucket --keep-ttl", oldTTL)
	}
	return ""
}
