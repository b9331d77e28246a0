package kvclient

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"strconv"
	"time"

	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
)

// fromBackup are the flags with which a hint selects a backup. Only the user knows its target.
var fromBackup = []string{"--from-backup", "TARGET"}

func kvCommand(name, bucket, filter string, flags ...string) []string {
	words := []string{"cleat", "kv", name, bucket}
	if filter != ">" {
		words = append(words, filter)
	}
	return append(words, flags...)
}

// RollbackCommand returns the words of a rollback's command line.
func RollbackCommand(bucket, filter, to string, flags ...string) []string {
	return append(kvCommand("rollback", bucket, filter, "--to", to), flags...)
}

// UndoCommand returns the command line of a rollback that undoes the whole transaction.
func (e *SplitError) UndoCommand(bucket, filter string, flags ...string) []string {
	if !e.outside {
		return RollbackCommand(bucket, filter, strconv.FormatUint(e.Before, 10), flags...)
	}
	if e.lost {
		flags = fromBackup
	}
	return append(kvCommand("rollback", bucket, filter, "--before", strconv.FormatUint(e.Before+1, 10)), flags...)
}

// BackupHint names the command that reaches c.At in a backup, for when the bucket no longer has that state.
func (c Past) BackupHint(cfg *jetstream.StreamConfig, filter string) string {
	if cfg.Mirror != nil {
		return "a backup has no keys of a mirror; use the retention window or a backup of its origin, " + kv.Label(cfg.Mirror.Name)
	}
	return "a backup may have that state; preview a rollback to it: " +
		cli.Words(kvCommand("rollback", c.Bucket, filter, slices.Concat(c.At.Flag(), fromBackup)...)...)
}

// BackupLogHint names the command that lists the changes which the bucket no longer has.
func BackupLogHint(b *natskv.Bucket, filter string) string {
	if m := b.Info.Config.Mirror; m != nil {
		return "for older changes, use the log or a backup of its origin, " + kv.Label(m.Name)
	}
	return "a backup may have the missing changes: " + cli.Words(kvCommand("log", b.Name, filter, fromBackup...)...)
}

// sequel is what follows a revision in the log of a filter.
type sequel struct {
	unlisted bool              // the revision itself may be missing, so the user did not take it from that log
	gap      api.RevisionRange // between the revision and next; zero if there is none
	next     uint64            // the next listed change outside the revision's transaction, or 0
}

// sequelOf returns the zero value if the log cannot be read, because it serves only hints.
func (c Client) sequelOf(ctx context.Context, b *natskv.Bucket, filter string, revision uint64) (s sequel) {
	c.Tolerate(api.ReadAtSubject)
	o := ChangeOptions{Since: *momentAt(revision), Retained: true, NoValues: true, OnGap: func(gap api.RevisionRange) {
		s.unlisted = s.unlisted || gap.From <= revision
		if s.gap.From != 0 {
			gap.From = s.gap.From
		}
		s.gap = gap
	}}
	err := c.Changes(ctx, b, filter, o, func(e *Entry) error {
		if first := e.Transaction.From; e.Revision() == revision || first != 0 && first <= revision {
			return nil
		}
		s.next = e.Revision()
		return io.EOF
	})
	if err != nil && !errors.Is(err, io.EOF) {
		return sequel{}
	}
	return s
}

// hidesChanges reports whether the log shows the revision as the last before next, although it may not be.
func (s sequel) hidesChanges() bool { return s.gap.From != 0 && !s.unlisted }

func (s sequel) doubt(revision uint64) string {
	return fmt.Sprintf("the log has a gap at %s, so revision %d may not be the last good one", Revisions(s.gap), revision)
}

// Revisions describes a range, as in "revisions 3-7".
func Revisions(r api.RevisionRange) string {
	if r.From == r.To {
		return "revision " + r.String()
	}
	return "revisions " + r.String()
}

// gapBefore returns the gap that the log of a filter shows directly before a change, or before its transaction. It returns
// the zero value if there is none, if the log does not list the change, or if the log cannot be read.
func (c Client) gapBefore(ctx context.Context, b *natskv.Bucket, filter string, revision uint64) (found api.RevisionRange) {
	c.Tolerate(api.ReadAtSubject)
	var pending, beforeStep api.RevisionRange
	var step uint64 // the first revision of the last listed transaction, or the last single change
	o := ChangeOptions{NoValues: true, until: revision, OnGap: func(gap api.RevisionRange) { pending = gap }}
	err := c.LastChanges(ctx, b, filter, o, api.TransactionWritesMax+1, func(e *Entry) error {
		if first := cmp.Or(e.Transaction.From, e.Revision()); first != step {
			step, beforeStep = first, pending
		}
		pending = api.RevisionRange{}
		if e.Revision() == revision {
			found = beforeStep
		}
		return nil
	})
	if err != nil {
		return api.RevisionRange{}
	}
	return found
}

// earlierStartHint sends the user to a backup's log, because a gap may hide the first changes of a mistake. source has the
// flags that select the backup, or is nil.
func earlierStartHint(b *natskv.Bucket, filter string, gap api.RevisionRange, revision uint64, source []string) string {
	if source == nil {
		source = fromBackup
	}
	return fmt.Sprintf("the log has a gap at %s, so the mistake may have begun before revision %d; first look for its start in a backup: %s",
		Revisions(gap), revision, cli.Words(kvCommand("log", b.Name, filter, source...)...))
}

// unknownHints says how to proceed when the bucket no longer has the state of c.At. A revision from an old log is often
// just the row above the mistake, so they also name the change that follows it.
func (c Past) unknownHints(ctx context.Context, b *natskv.Bucket, filter string) (hints []string) {
	exact := c.BackupHint(&b.Info.Config, filter)
	revision, ok := c.At.revision()
	if b.Info.Config.Mirror != nil {
		return []string{exact}
	}
	if before := c.At.before; before > 0 {
		if gap := c.gapBefore(ctx, b, filter, before); gap.From != 0 {
			return []string{earlierStartHint(b, filter, gap, before, nil), fmt.Sprintf("only if it began with revision %d: %s",
				before, cli.Words(kvCommand("rollback", c.Bucket, filter, slices.Concat(c.At.Flag(), fromBackup)...)...))}
		}
	}
	if !ok {
		return []string{exact}
	}
	s := c.sequelOf(ctx, b, filter, revision)
	if s.hidesChanges() {
		hints = append(hints, s.doubt(revision), "first look for the mistake in a backup: "+cli.Words(kvCommand("log", b.Name, filter, fromBackup...)...))
	}
	inWindow := b.Retains() && s.next > 0 && knowsBefore(ctx, b, filter, s.next)
	if inWindow || s.next > 0 && s.hidesChanges() {
		words := kvCommand("rollback", c.Bucket, filter, "--before", strconv.FormatUint(s.next, 10))
		if !inWindow {
			words = append(words, fromBackup...)
		}
		hints = append(hints, fmt.Sprintf("to undo revision %d and all later changes: %s", s.next, cli.Words(words...)))
	}
	switch {
	case s.hidesChanges():
		return hints
	case s.unlisted: // The user knows the revision from elsewhere, so the exact state comes first.
		return append([]string{exact}, hints...)
	}
	return append(hints, exact)
}

// knowsBefore reports whether the bucket has the state of a filter before a revision.
func knowsBefore(ctx context.Context, b *natskv.Bucket, filter string, revision uint64) bool {
	req := MomentBefore(revision).req
	req.NoValues = true
	_, err := b.PageAt(ctx, filter, &req)
	return err == nil
}

// WarnOfGap warns if c.At names a revision next to a gap in the log. A rollback to the revision before a gap also undoes
// changes that the user cannot see there, and one that starts after a gap may undo only a part of the mistake. source has
// the flags that select a backup, or is nil.
func (c Past) WarnOfGap(ctx context.Context, filter string, source []string) {
	revision, ok := c.At.revision()
	if !ok && c.At.before == 0 {
		return
	}
	b, err := natskv.Open(ctx, c.JS, c.Bucket)
	if err != nil {
		return
	}
	if before := c.At.before; before > 0 {
		if gap := c.gapBefore(ctx, b, filter, before); gap.From != 0 {
			c.warn(c.Target.Suggest(earlierStartHint(b, filter, gap, before, source)))
		}
		return
	}
	if b.Window != nil && revision >= b.Window.OldestRevision {
		return
	}
	if s := c.sequelOf(ctx, b, filter, revision); s.hidesChanges() {
		c.warn(s.doubt(revision) + "; --before takes the revision of the mistake instead")
	}
}

// ExplainNoHistory explains that a key has no revisions to show, and says where its past can still be found.
func (c Client) ExplainNoHistory(ctx context.Context, b *natskv.Bucket, key string) error {
	e := &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("key not found: %s > %s", b.Name, key), Hints: []string{"list keys: cleat kv ls " + b.Name}}
	s := c.sequelOf(ctx, b, key, 0)
	switch {
	case s.next > 0:
		e.Hints = append(e.Hints, "list its earlier changes: "+cli.Words(kvCommand("log", b.Name, key)...))
	case s.gap.From == 0:
	case b.Window != nil:
		e.Hints = append(e.Hints, fmt.Sprintf("the retention window reaches back %s, to %s; the key may have been removed before that",
			cli.Age(b.Window.Reach), cli.Time(b.Window.OldestTime)), BackupLogHint(b, key))
	default:
		e.Hints = append(e.Hints, "without a retention window, a removed key can leave no trace", BackupLogHint(b, key))
	}
	return e
}

// EventHints returns the commands that undo a stream purge or a shortened TTL. They have the exact time, because a time
// in a table stands for the end of its second. source has the flags that select a backup, or is nil.
func EventHints(ctx context.Context, b *natskv.Bucket, e *api.BucketEvent, source []string) (hints []string) {
	if source == nil {
		source = fromBackup
	}
	what, words := "the last stream purge", RollbackCommand(b.Name, e.Keys(), e.Before().Format(time.RFC3339Nano))
	previous, isTTL := e.ShortenedTTL()
	if isTTL {
		what = "the TTL was shortened"
		if ttl := b.Info.Config.MaxAge; ttl > 0 && (previous == 0 || ttl < previous) {
			hints = append(hints, ttlHint(ctx, b, ">"))
		}
	}
	if !isTTL || !b.Retains() || b.Window != nil && e.Before().Before(b.Window.OldestTime) {
		ttls := b.Info.Config.AllowMsgTTL || previous > 0 || (!isTTL && b.Info.Config.MaxAge > 0)
		words = append(AskForAllKeys(words, ttls), source...)
	}
	advice := "to return to the moment before " + what
	if b.Info.State.LastSeq > e.After { // A rollback cannot be told from other writes.
		advice += " (it may have been undone already, and this also undoes all later changes)"
	}
	return append(hints, advice+": "+cli.Words(words...))
}
