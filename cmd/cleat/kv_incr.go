package main

import (
	"context"
	"fmt"
	"strconv"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

// counterRecord is an increment that was acknowledged.
type counterRecord struct {
	Bucket   string `json:"bucket"`
	Key      string `json:"key"`
	Revision uint64 `json:"revision"`
	Value    int64  `json:"value"`
}

// timedCounterRecord is a counterRecord, and the remaining time as in ttlRecord; see showsRemaining.
type timedCounterRecord struct {
	Bucket           string     `json:"bucket"`
	Key              string     `json:"key"`
	Revision         uint64     `json:"revision"`
	Value            int64      `json:"value"`
	Expiry           api.Expiry `json:"expiry"`
	RemainingSeconds *float64   `json:"remaining_seconds"` // null if Expiry is never or unknown
}

func (k *kvCommand) incrCommand() *cobra.Command {
	amount := int64(1)
	var options api.IncrementOptions
	cmd := &cobra.Command{
		Use:   "incr <bucket> <key> [amount]",
		Short: "Add to the number in a key, atomically",
		Long: `Adds an amount to the number in a key, and prints the result. The amount is 1 by default, and may be negative.

A missing, deleted or expired key counts as 0, except with --must-exist. Any value other than a decimal 64-bit integer,
an overflow, or the key of a lock is an error that changes nothing. The user must be allowed to read and write the key.

By default, every increment restarts the key's TTL: that of --ttl, or else its own. With --keep-expiry, an existing key
keeps its deadline, as in Redis, and --ttl applies only to a new key. That counts within a fixed window, whose remaining
time -o json shows. A key on a lease stays on it.

After a timeout, the increment may have been applied. Running it again may then count twice.`,
		Example: `  cleat kv incr STATS visits
  cleat kv incr STOCK apples -5
  cleat kv incr LIMITS user42 --ttl 1m --keep-expiry`,
		Args: func(cmd *cobra.Command, args []string) (err error) {
			if err := cli.Args("<bucket> <key> [amount]")(cmd, args); err != nil || len(args) < 3 {
				return err
			}
			amount, err = strconv.ParseInt(args[2], 10, 64)
			if err != nil {
				return cli.Usagef("invalid amount %q: use a 64-bit integer, as in 5 or -5", args[2])
			}
			return nil
		},
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			bucket, key := args[0], args[1]
			w, err := r.Writable(ctx, bucket)
			if err != nil {
				return kvclient.Explain(err, bucket, key)
			}
			counted, err := w.Increment(ctx, key, amount, options)
			if err != nil {
				return r.ExplainIncrement(ctx, err, bucket, key)
			}
			r.warnOfExtendedTTL(ctx, bucket)
			if r.showsRemaining() {
				return r.out.Object(timedCounterRecord{bucket, key, counted.Revision, counted.Value,
					counted.Remaining.Expiry, remainingSeconds(counted.Remaining)})
			}
			if r.out.Structured() {
				return r.out.Object(counterRecord{bucket, key, counted.Revision, counted.Value})
			}
			_, err = fmt.Fprintln(r.out, counted.Value)
			return err
		}),
	}
	k.addTTLFlag(cmd, "the key's TTL, by default its own; requires a bucket with --marker-ttl")
	cmd.Flags().BoolVar(&options.KeepExpiry, "keep-expiry", false, "keep the deadline of an existing key; --ttl then applies only to a new key")
	cmd.Flags().BoolVar(&options.MustExist, "must-exist", false, "fail if the key is missing, deleted or expired")
	k.addMessageFlag(cmd)
	return cmd
}
