package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"

	"github.com/nats-io/nats.go/jetstream"
	"github.com/spf13/cobra"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/backup"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// backupSource holds the flags with which `kv rollback` or `kv log` reads a backup instead of the retention window.
type backupSource struct {
	access             backupCommand
	location, from, id string

	unfiltered  bool   // the rollback has no filter, not even ">"
	moment      string // the time of the state that was read
	firstUndone uint64 // the revision that follows it
}

func (s *backupSource) addFlags(cmd *cobra.Command, action string) {
	cmd.Flags().StringVar(&s.location, "from-backup", "", action+" this backup `TARGET`, a directory or s3://bucket/prefix")
	cmd.Flags().StringVar(&s.from, "from", "", "use the backups of this `CLUSTER/ACCOUNT` instead of the connection's")
	cmd.Flags().StringVar(&s.id, "backup", "", "use only the backup with this `ID`")
	s.access.addTargetFlags(cmd)
	s.access.addIdentityFlag(cmd, "decrypt the backup with the age identity in this `FILE`")
}

func (s *backupSource) check(cmd *cobra.Command) error {
	if given := s.options(); len(given) > 0 && !cmd.Flags().Changed("from-backup") {
		return cli.Usagef("%s requires --from-backup", given[0])
	}
	if cmd.Flags().Changed("from-backup") && s.location == "" {
		return cli.Usagef("--from-backup is empty")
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
		undo := split.UndoCommand(past.Bucket, filter, s.flags()...)
		keep := kvclient.RollbackCommand(past.Bucket, filter, fmt.Sprint(split.After), s.flags()...)
		return nil, &cli.Error{Code: cli.ExitConflict, Err: err,
			Hints: []string{"to undo the transaction: " + r.Target.Command(undo...), "to keep it: " + r.Target.Command(keep...)}}
	}
	return plan, s.adviseRestore(ctx, r, past.Bucket, err)
}

// adviseRestore replaces the advice to create a missing bucket, because an empty one of that name would block its restore.
func (s *backupSource) adviseRestore(ctx context.Context, r *clientRun, bucket string, err error) error {
	if !kvclient.BucketMissing(err) {
		return err
	}
	restore := slices.Concat([]string{"cleat", "backup", "restore", cmp.Or(s.location, "TARGET"), "--bucket", bucket}, s.options())
	hints := []string{"if it was deleted, restore it: " + r.Target.Command(restore...), "list buckets: cleat kv ls"}
	if near := r.SimilarBucket(ctx, bucket); near != "" {
		hints = slices.Insert(hints, 0, "did you mean "+near+"?")
	}
	return &cli.Error{Code: cli.ExitNotFound, Err: errors.New(err.Error()), Hints: hints}
}

func (s *backupSource) query(live *natskv.Bucket, filter string) backup.KeysQuery {
	return backup.KeysQuery{Live: live, Filter: filter, From: s.from, Backup: s.id, Notify: note, Rollback: func(to string) string {
		return cli.Words(kvclient.AskForAllKeys(kvclient.RollbackCommand(live.Name, filter, to, s.flags()...), !s.unfiltered)...)
	}}
}

// changes lists the changes in the backup: the last limit of them, or all if that is 0.
func (s *backupSource) changes(ctx context.Context, r *clientRun, live *natskv.Bucket, filter string, o kvclient.ChangeOptions, limit int, fn func(*kvclient.Entry) error) error {
	if !kv.ValidPattern(filter) {
		return jetstream.ErrInvalidKey
	}
	store, err := s.access.open(s.location)
	if err != nil {
		return err
	}
	list := func(o kvclient.ChangeOptions, fn func(*kvclient.Entry) error) error {
		return store.Changes(ctx, r.Session, s.query(live, filter), o, fn)
	}
	if limit > 0 {
		return o.Last(live, limit, fn, list)
	}
	return list(o, fn)
}

func (s *backupSource) read(ctx context.Context, r *clientRun, live *natskv.Bucket, filter string, to *kvclient.Moment) (*kvclient.Saved, error) {
	store, err := s.access.open(s.location)
	if err != nil {
		return nil, err
	}
	q := s.query(live, filter)
	q.Before = to.Before() > 0
	if q.Before {
		q.Revision = new(to.Before())
	} else {
		q.Revision, q.Time = to.Resolve(live.Info.TimeStamp)
	}
	keys, err := store.ReadKeys(ctx, r.Session, q)
	if err != nil {
		return nil, err
	}
	s.moment, s.firstUndone = backup.Timestamp(keys.AsOf), keys.Revision+1
	used := fmt.Sprintf("Backup %s has %s as of %s, revision %d", keys.Backup, live.Name, s.moment, keys.Revision)
	if r.out.Structured() {
		note(used)
	} else {
		r.out.Printf("%s\n", used)
	}
	keys.Unfiltered, keys.Flags = s.unfiltered, s.flags()
	return &keys.Saved, nil
}
