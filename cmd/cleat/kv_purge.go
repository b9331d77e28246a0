package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
)

// sweepWaitFlag is the flag --wait of `kv purge`, whose duration is optional.
type sweepWaitFlag struct {
	set   bool
	limit time.Duration // 0 for the servers' deadline
}

const untilDeadline = "deadline"

func (f *sweepWaitFlag) Type() string   { return "DURATION" }
func (f *sweepWaitFlag) String() string { return "" }

func (f *sweepWaitFlag) Set(text string) error {
	f.set, f.limit = true, 0
	if text == untilDeadline {
		return nil
	}
	limit, err := cli.ParseDuration(text)
	if err == nil && limit <= 0 {
		return errors.New("it must be positive")
	}
	f.limit = limit
	return err
}

// takeDuration removes the duration of "--wait 5m" from the arguments. Other commands accept that form, but the parser
// requires "=" before an optional value.
func (f *sweepWaitFlag) takeDuration(args []string) []string {
	if !f.set || f.limit != 0 || len(args) != 3 {
		return args
	}
	if f.Set(args[2]) == nil {
		return args[:2]
	}
	return args
}

// purgeRecord is the result of `kv purge`.
type purgeRecord struct {
	writeRecord
	Replicas []api.ReplicaSweep `json:"replicas,omitempty"` // with --wait
}

func (k *kvCommand) purgeCommand() *cobra.Command {
	var force bool
	var wait sweepWaitFlag
	cmd := &cobra.Command{
		Use:   "purge <bucket> <key>",
		Short: "Delete a key and its history, leaving only a marker",
		Long: `Deletes a key and its history, leaving only a marker. The servers remove its values from their disks within a day.

With --wait, they do so now, which may rewrite the whole bucket. The command then exits with 0 only when all replicas have
finished. It waits for up to 15 minutes plus a second per MiB, or for the given duration.`,
		Example: `  cleat kv purge SESSIONS alice
  cleat kv purge CONFIG db.password --wait`,
		Args: func(cmd *cobra.Command, args []string) error {
			args = wait.takeDuration(args)
			err := cli.Args("<bucket> <key>")(cmd, args)
			switch {
			case len(args) == 0 || !kv.ValidBucket(args[0]):
				return err
			case len(args) == 1:
				return cli.WithHints(err, purgeHints(args[0], ">")...)
			case err == nil && kv.ValidPattern(args[1]) && !kv.ValidKey(args[1]):
				return cli.WithHints(cli.Usagef("invalid key: %q: purge takes one key, not a filter", args[1]), purgeHints(args[0], args[1])...)
			}
			return err
		},
		ValidArgsFunction: k.completeKey,
		RunE: k.run(func(ctx context.Context, r *clientRun, args []string) error {
			return r.purge(ctx, args[0], args[1], force, wait)
		}),
	}
	cmd.Flags().BoolVarP(&force, "force", "f", false, "act without confirmation")
	cmd.Flags().VarPF(&wait, "wait", "", "wait until the values have left the disks of all replicas").NoOptDefVal = untilDeadline
	k.addTTLFlag(cmd, "the TTL of the purge marker")
	return cmd
}

func (r *clientRun) purge(ctx context.Context, bucket, key string, force bool, wait sweepWaitFlag) error {
	w, err := r.Writable(ctx, bucket)
	if err != nil {
		return kvclient.Explain(err, bucket, key)
	}
	if err := r.confirm(ctx, force, fmt.Sprintf("Purge key %s > %s?", bucket, key), "Skipping purge"); err != nil {
		return err
	}
	revision, err := w.Purge(ctx, key)
	if err != nil {
		return r.ExplainWrite(ctx, err, bucket, key)
	}
	r.warnOfExtendedTTL(ctx, bucket)
	record := purgeRecord{writeRecord: writeRecord{bucket, key, nil, "PURGE"}}
	if wait.set {
		r.Tolerate(api.SweepSubject)
		record.Replicas, err = w.AwaitSweep(ctx, kvclient.SweepWait{Key: key, Revision: revision, Limit: wait.limit, Notify: note})
	}
	if r.out.Structured() {
		return cmp.Or(r.out.Object(record), err)
	}
	return err
}

// purgeHints names the commands that remove all keys of a filter.
func purgeHints(bucket, filter string) []string {
	del, erase := "cleat kv del "+cli.Words(bucket, filter), "nats stream purge "+kv.StreamName(bucket)
	if filter != ">" {
		return []string{"to delete these keys, and notify their watchers: " + del,
			"to erase them and their history, without notifying watchers: " + erase + " --subject " + cli.Words(kv.Subject(bucket, filter))}
	}
	return []string{"to delete all keys, and notify their watchers: " + del,
		"to erase all keys and their history, without notifying watchers: " + erase,
		"to delete the bucket itself: cleat kv del " + bucket}
}
