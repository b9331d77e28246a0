package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/backup"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

// backupSource holds the flags with which `kv rollback` reads a backup instead of the retention window.
type backupSource struct {
	access             backupCommand
	location, from, id string

	moment string // the time of the state that was read
}

func (s *backupSource) addFlags(cmd *cobra.Command) {
	cmd.Flags().StringVar(&s.location, "from-backup", "", "read the earlier state from this backup `TARGET`, a directory or s3://bucket/prefix")
	cmd.Flags().StringVar(&s.from, "from", "", "use the backups of this `CLUSTER/ACCOUNT` instead of the connection's")
	cmd.Flags().StringVar(&s.id, "backup", "", "use only the backup with this `ID`")
	s.access.addTargetFlags(cmd)
	s.access.addIdentityFlag(cmd, "decrypt the backup with the age identity in this `FILE`")
}

func (s *backupSource) check(cmd *cobra.Command) error {
	if given := s.options(); len(given) > 0 && !cmd.Flags().Changed("from-backup") {
		return cli.Usagef("%s requires --from-backup", given[0])
	}
	return nil
}

// options returns the given flags that `backup restore` has too.
func (s *backupSource) options() []string {
	flags := s.access.accessFlags()
	if s.from != "" {
		flags = append(flags, "--from", s.from)
	}
	if s.id != "" {
		flags = append(flags, "--backup", s.id)
	}
	return flags
}

// flags returns the flags that repeat the choice of the backup, if there is one.
func (s *backupSource) flags() []string {
	if s.location == "" {
		return nil
	}
	return append([]string{"--from-backup", s.location}, s.options()...)
}

// plan plans a rollback from the backup, or from the retention window if none was given.
func (s *backupSource) plan(ctx context.Context, r *clientRun, past kvclient.Past, filter string) (plan *kvclient.Rollback, err error) {
	if s.location == "" {
		plan, err = past.PlanRollback(ctx, filter)
	} else {
		plan, err = past.PlanRollbackFrom(ctx, filter, func(ctx context.Context, live *natskv.Bucket, filter string) (*kvclient.Saved, error) {
			return s.read(ctx, r, live, filter, past.At)
		})
	}
	if split, ok := errors.AsType[*kvclient.SplitError](err); ok {
		to := func(revision uint64) string {
			return r.Target.Command(kvclient.RollbackCommand(past.Bucket, filter, fmt.Sprint(revision), s.flags()...)...)
		}
		return nil, &cli.Error{Code: cli.ExitConflict, Err: err,
			Hints: []string{"to undo the transaction: " + to(split.Before), "to keep it: " + to(split.After)}}
	}
	if kvclient.BucketMissing(err) {
		restore := slices.Concat([]string{"cleat", "backup", "restore", cmp.Or(s.location, "TARGET"), "--bucket", past.Bucket}, s.options())
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: errors.New(err.Error()),
			Hints: []string{"if it was deleted, restore it: " + r.Target.Command(restore...), "list buckets: cleat kv ls"}}
	}
	if err == nil && s.location != "" && len(plan.Changes) > 0 {
		note("warning: a rollback from a backup also brings back values that were purged since")
	}
	return plan, err
}

func (s *backupSource) read(ctx context.Context, r *clientRun, live *natskv.Bucket, filter string, to *kvclient.Moment) (*kvclient.Saved, error) {
	store, err := s.access.open(s.location)
	if err != nil {
		return nil, err
	}
	q := backup.KeysQuery{Live: live, Filter: filter, From: s.from, Backup: s.id, Notify: note}
	q.Revision, q.Time = to.Resolve(live.Info.TimeStamp)
	keys, err := store.ReadKeys(ctx, r.Session, q)
	if err != nil {
		return nil, err
	}
	s.moment = backup.Timestamp(keys.AsOf)
	used := fmt.Sprintf("Backup %s has %s as of %s, revision %d", keys.Backup, live.Name, s.moment, keys.Revision)
	if r.out.Structured() {
		note(used)
	} else {
		r.out.Printf("%s\n", used)
	}
	return &keys.Saved, nil
}
