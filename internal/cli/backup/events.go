package backup

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

// A bucket's record of its purges and edits tells a backup the moments before them, to which users want to return.

const (
	purgesKept = 3 // for each bucket in a head, and named by a restore

	editWait, editPoll = 10 * time.Second, 20 * time.Millisecond // see nextEvent
)

var errReconfigured = breakError{errors.New("the configuration changed")}

func (b *base) hasEvents() bool {
	return b.History != nil && kv.IsBucket(b.Config.Name) && hasIncrements(&b.Config)
}

// events returns the purges and edits of a bucket. A backup is correct without them, so a failure yields none.
func (w *writer) events(ctx context.Context, b *base) []api.BucketEvent {
	if !b.hasEvents() {
		return nil
	}
	events, _ := w.source.API().Events(ctx, b.Config.Name, ">")
	return events
}

// nextEvent returns the first purge or edit after the last checkpoint of a reconfigured bucket, or nil. It may have to
// wait, because a listing shows a new configuration before the bucket has applied and recorded it.
func (w *writer) nextEvent(ctx context.Context, t *track) *api.BucketEvent {
	ctx, cancel := context.WithTimeout(ctx, editWait)
	defer cancel()
	for again := t.base.hasEvents(); again; {
		events, err := w.source.API().Events(ctx, t.base.Config.Name, ">")
		if i := slices.IndexFunc(events, func(e api.BucketEvent) bool { return e.Time.After(t.through) && e.Operation != api.EventUndoLoss }); i >= 0 {
			return &events[i]
		}
		again = !natskv.Permanent(err) && loop.Sleep(ctx, editPoll)
	}
	return nil
}

// removalSettings are the fields of a configuration that decide which messages a stream keeps.
var removalSettings = []string{"max_age", "max_bytes", "max_msgs", "max_msgs_per_subject", "discard", "allow_msg_ttl",
	"subject_delete_marker_ttl", "allow_rollup_hdrs"}

func changesRemovals(changes []api.SettingChange) bool {
	return slices.ContainsFunc(changes, func(c api.SettingChange) bool { return slices.Contains(removalSettings, c.Name) })
}

// checkEdits returns errReconfigured if a bucket has had other limits since the last checkpoint. Its configuration does not
// show an edit that was taken back, or one that preceded the bucket's first checkpoint.
func (w *writer) checkEdits(ctx context.Context, t *track, info *api.StreamInfo) error {
	a := info.Applied
	if a == nil || a.Config <= max(t.configRevision, 1) {
		return nil
	}
	for _, e := range w.events(ctx, t.base) {
		if e.Time.After(t.through) && changesRemovals(e.Changes) {
			return errReconfigured
		}
	}
	t.configRevision = a.Config
	return nil
}

// endBeforeEdit saves the changes between a track's last checkpoint and the edit that ends it, so that the gap starts
// only with the edit. It stops at an earlier purge, whose removals the server's count can no longer confirm. After a
// failure, the gap starts at the checkpoint.
func (w *writer) endBeforeEdit(ctx context.Context, t *track) {
	if t.tail == nil || t.resumed || !t.announced || len(t.base.Config.Sources) > 0 {
		return
	}
	event := w.nextEvent(ctx, t)
	if event == nil || w.readRevisions(ctx, t, event.After) != nil {
		return
	}
	u := &update{Name: t.base.Config.Name, Until: event.Before()}
	if _, err := w.appendRemovals(t, func(r *api.Removal) bool { return r.After <= t.last && r.Time <= u.Until.UnixNano() }); err != nil {
		return
	}
	if t.out != nil {
		err := t.archive.Close()
		t.out.Last, t.out.policy = t.last, t.model.policy
		if err == nil {
			u.Changes, err = w.commitFile(ctx, t)
		}
		if err != nil {
			return
		}
	}
	t.ending, t.through = u, u.Until
}

// readPurges adds a bucket's stream purges to an outcome that has a new base or removals.
func (w *writer) readPurges(ctx context.Context, o *outcome) {
	if o.err != nil || o.track == nil || o.track.announced && (o.changes == nil || len(o.changes.Removals) == 0) {
		return
	}
	for _, e := range w.events(ctx, o.track.base) {
		if e.Operation == api.EventPurge && subject.HasWildcard(e.Filter) {
			o.purges = append(o.purges, e.Before())
		}
	}
}

func (h *head) setPurges(name string, moments []time.Time) {
	if len(moments) == 0 {
		return
	}
	if h.Purges == nil {
		h.Purges = map[string][]time.Time{}
	}
	h.Purges[name] = moments[max(0, len(moments)-purgesKept):]
}

// notePurges names the moments before the stream purges that precede each restore point, if a backup reaches back to them.
func (o *RestoreOptions) notePurges(c *catalog, points []*point) {
	heads := c.committed()
	for _, p := range points {
		var moments []time.Time
		oldest := p.asOf
		for _, h := range heads {
			moments = append(moments, h.Purges[p.name]...)
			if h.Streams[p.name] > 0 && h.From.Before(oldest) {
				oldest = h.From
			}
		}
		moments = slices.DeleteFunc(moments, func(t time.Time) bool { return t.Before(later(oldest, p.segment.Created)) || !t.Before(p.asOf) })
		slices.SortFunc(moments, time.Time.Compare)
		moments = slices.CompactFunc(moments, time.Time.Equal)
		for _, t := range moments[max(0, len(moments)-purgesKept):] {
			bucket, _ := kv.BucketName(p.name)
			rollback := kvclient.RollbackCommand(bucket, ">", Timestamp(t), o.RollbackFlags...)
			rollback = kvclient.AskForAllKeys(rollback, p.segment.Config.AllowMsgTTL || p.segment.Config.MaxAge > 0)
			if o.From != "" {
				rollback = append(rollback, "--from", o.From)
			}
			o.Notify(fmt.Sprintf("warning: bucket %s was purged; for the moment before, add --to-time %s or roll the live bucket back: %s",
				bucket, Timestamp(t), cli.Words(rollback...)))
		}
	}
}
