package main

import (
	"context"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

// ttlRecord is the answer of `kv ttl`.
type ttlRecord struct {
	Bucket           string     `json:"bucket"`
	Key              string     `json:"key"`
	Revision         uint64     `json:"revision"`
	Expiry           api.Expiry `json:"expiry"`
	RemainingSeconds *float64   `json:"remaining_seconds"` // null if Expiry is never or unknown
}

// getRecord is the answer of `kv get`: an entryRecord, and the remaining time as in ttlRecord.
type getRecord struct {
	Bucket           string     `json:"bucket"`
	Key              string     `json:"key"`
	Revision         uint64     `json:"revision"`
	Operation        string     `json:"operation"`
	Created          time.Time  `json:"created"`
	Length           int        `json:"length"`
	Encoding         string     `json:"encoding"`
	Value            string     `json:"value"`
	Expiry           api.Expiry `json:"expiry"`
	RemainingSeconds *float64   `json:"remaining_seconds"`
}

func newGetRecord(e kvclient.TimedEntry) getRecord {
	r := newEntryRecord(e)
	return getRecord{r.Bucket, r.Key, r.Revision, r.Operation, r.Created, r.Length, r.Encoding, r.Value,
		e.Remaining.Expiry, remainingSeconds(e.Remaining)}
}

// showsRemaining reports whether `kv get` prints getRecords. CSV keeps the columns of entryRecord, because scripts take
// the last column, or the rest of the line, as the value.
func (r *clientRun) showsRemaining() bool { return r.out.Structured() && r.out.Format != cli.CSV }

// writeGetRecord prints the structured answer to a get of one key.
func (r *clientRun) writeGetRecord(e kvclient.TimedEntry) error {
	if r.showsRemaining() {
		return r.out.Object(newGetRecord(e))
	}
	return r.out.Object(newEntryRecord(e))
}

func remainingSeconds(r api.Remaining) *float64 {
	if !r.HasDeadline() {
		return nil
	}
	return new(float64(r.Time.Milliseconds()) / 1000) // Seconds would add rounding noise.
}

func (k *kvCommand) ttlCommand() *cobra.Command {
	return &cobra.Command{
		Use:   "ttl <bucket> <key>",
		Short: "Show the time until a key expires",
		Long: `Shows the time until a key expires, by the server's clock. It is the shortest that the key's TTL, the bucket's TTL
and the key's lease leave, rounded up to seconds.

It shows "never" for a key without a deadline, and "unknown" if the server cannot tell, as in a mirror.
With -o json, "expiry" names what ends the key.`,
		Example:           `  cleat kv ttl SESSIONS abc`,
		Args:              cli.Args("<bucket> <key>"),
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			return kvclient.Explain(r.showRemaining(ctx, args[0], args[1]), args[0], args[1])
		}),
	}
}

func (r *clientRun) showRemaining(ctx context.Context, bucket, key string) error {
	b, err := r.OpenForKey(ctx, bucket, key)
	if err != nil {
		return err
	}
	e, err := r.GetTimed(ctx, b, key)
	if err != nil {
		return err
	}
	if e.Remaining.Expiry == api.ExpiryUnknown {
		note(whyUnknown(b))
	}
	switch {
	case r.out.Structured():
		return r.out.Object(ttlRecord{bucket, key, e.Revision(), e.Remaining.Expiry, remainingSeconds(e.Remaining)})
	case e.Remaining.HasDeadline():
		r.out.Printf("%s\n", shortDuration((e.Remaining.Time + time.Second - 1).Truncate(time.Second)))
	default:
		r.out.Printf("%s\n", e.Remaining.Expiry)
	}
	return nil
}

func whyUnknown(b *natskv.Bucket) string {
	if b.Info.Config.Mirror != nil || len(b.Info.Config.Sources) > 0 {
		return "only its origin knows when a copied key expires"
	}
	return "the server does not report the remaining time: it is not cleat, or the bucket's leader did not report the key's lease"
}
