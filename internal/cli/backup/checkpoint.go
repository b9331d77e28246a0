package backup

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"maps"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// outcome is the result of a checkpoint for one stream.
type outcome struct {
	positions *positions // its consumers' positions; nil if they could not be read
	visited   bool

	track    *track
	changes  *file
	config   *api.StreamConfig // if it changed
	gap      *Gap
	ending   *update     // of the previous track
	verified time.Time   // see update.Verified
	purges   []time.Time // see head.Purges; nil if they were not read
	gone     bool
	retry    *delay
	err      error
}

// delay postpones the next full copy of a stream after one has failed, so that it does not hold up the other streams at
// every checkpoint.
type delay struct {
	until time.Time
	err   error
}

const copyDelayMax = 5 * time.Minute

// checkpoint backs up the streams in v and commits the result. failures has an error for each stream that could not be
// backed up. If err is set, the writer must not be used again.
//
// A worker stores its result in one stream before it acknowledges a message of another. A restore must not keep the
// acknowledgement without the result. So checkpoint first reads the positions of all consumers, then backs up the
// streams in which an acknowledgement removes the message, and finally the other streams, from a later survey.
func (w *writer) checkpoint(ctx context.Context, v *survey) (failures []error, err error) {
	if !w.saved.begun {
		if err := w.begin(ctx); err != nil {
			return nil, err
		}
	}
	outcomes, surveyed := w.readPositions(ctx, v), v.time
	early := func(name string) bool {
		info := v.streams[name]
		return info == nil || info.Config.Retention != api.LimitsRetention || outcomes[name].positions == nil
	}
	if err := w.visitAll(ctx, v, outcomes, early); err != nil {
		return nil, err
	}
	if w.head.Follow {
		if err := w.surveyAgain(ctx, v, outcomes); err != nil {
			return nil, err
		}
	}
	if err := w.visitAll(ctx, v, outcomes, func(string) bool { return true }); err != nil {
		return nil, err
	}
	if w.head.Follow {
		w.dropDeleted(ctx, v, outcomes)
	}
	m, failures := w.describe(v, outcomes)
	w.surveyed = surveyed
	if len(failures) == len(outcomes) && len(failures) > 0 && !w.head.Follow {
		return nil, failures[0]
	}
	if slices.ContainsFunc(m.Streams, func(u update) bool { return u.Base != nil }) {
		if err := w.confirmOwner(ctx); err != nil {
			return nil, err
		}
	}
	return failures, w.commit(ctx, m)
}

// readPositions creates the outcome of every stream in v, with the positions of its consumers.
func (w *writer) readPositions(ctx context.Context, v *survey) map[string]*outcome {
	names, outcomes := slices.Sorted(maps.Keys(v.streams)), map[string]*outcome{}
	for _, name := range names {
		outcomes[name] = new(outcome)
	}
	forEach(len(names), streamsMax, func(i int) {
		o, info := outcomes[names[i]], v.streams[names[i]]
		err := errors.New("the stream has no leader")
		if info != nil {
			o.positions, err = w.source.positions(ctx, info)
		}
		switch {
		case w.head.Follow:
			o.err, o.visited = err, err != nil
		case err != nil && info != nil && len(names) > 1:
			w.notify(fmt.Sprintf("warning: %s: its consumers may be restored ahead of other streams that have consumers: %v", names[i], err))
		}
	})
	return outcomes
}

// surveyAgain updates v to a time after the consumers' positions were read, if there are any consumers. Streams that
// were created meanwhile are left to the next checkpoint.
func (w *writer) surveyAgain(ctx context.Context, v *survey, outcomes map[string]*outcome) error {
	if !slices.ContainsFunc(slices.Collect(maps.Values(outcomes)), func(o *outcome) bool {
		return o.positions != nil && len(o.positions.consumers) > 0
	}) {
		return nil
	}
	next, err := w.survey(ctx)
	if err == nil && !w.owns(next) {
		return errOwnerChanged
	}
	for name, o := range outcomes {
		switch {
		case o.visited:
		case err != nil:
			o.err, o.visited = err, true
		case next.streams[name] == nil:
			o.err, o.visited = errors.New("the stream has no leader, or was just deleted"), true
		default:
			v.streams[name] = next.streams[name]
		}
	}
	if err == nil {
		v.time = next.time
	}
	return ctx.Err()
}

// dropDeleted removes the outcomes of streams that failed because they were deleted during the checkpoint, which then
// records the deletion. Otherwise no checkpoint would be complete while a client keeps deleting short-lived buckets.
func (w *writer) dropDeleted(ctx context.Context, v *survey, outcomes map[string]*outcome) {
	var failed []string
	for name, o := range outcomes {
		if o.err != nil && v.streams[name] != nil {
			failed = append(failed, name)
		}
	}
	if len(failed) == 0 {
		return
	}
	next, err := w.survey(ctx)
	if err != nil || !w.owns(next) || len(next.streams) == 0 { // See Follower.step.
		return
	}
	for _, name := range failed {
		if _, exists := next.streams[name]; !exists {
			delete(outcomes, name)
			delete(w.delayed, name)
		}
	}
}

// visitAll backs up the selected streams that have no result yet. It returns an error only if the backup target fails.
func (w *writer) visitAll(ctx context.Context, v *survey, outcomes map[string]*outcome, selected func(name string) bool) error {
	names := slices.DeleteFunc(slices.Sorted(maps.Keys(outcomes)), func(name string) bool { return outcomes[name].visited || !selected(name) })
	err := forEachUntil(ctx, len(names), streamsMax, func(ctx context.Context, i int) error {
		o := outcomes[names[i]]
		w.visit(ctx, names[i], v.streams[names[i]], o)
		if errors.As(o.err, new(targetError)) {
			return o.err
		}
		w.readPurges(ctx, o)
		return nil
	})
	for _, name := range names {
		o := outcomes[name]
		o.visited = true
		if o.track != nil {
			w.tracks[name] = o.track
		}
		w.delayed[name] = o.retry
		if o.retry == nil {
			delete(w.delayed, name)
		}
	}
	return err
}

// visit backs up one stream. It writes only the changes if they are certain to continue the previous file without a
// gap, and a full copy otherwise. info is nil if the stream's state is unknown.
func (w *writer) visit(ctx context.Context, name string, info *api.StreamInfo, o *outcome) {
	o.track = w.tracks[name]
	switch h := w.head; {
	case !h.Follow:
	case info.Config.Retention != api.LimitsRetention: // It may hold workers' results, so read its state after the positions.
		info, o.err = w.source.info(ctx, name)
		if o.err != nil {
			return
		}
	case o.track == nil && !h.To.IsZero() && info.Created.After(w.surveyed) && hasIncrements(&info.Config) &&
		info.History.OrFirst(info.Created).Cause != api.CauseRestore:
		// The stream was created after the last checkpoint, so back it up incrementally from its first revision. With a
		// full copy, it could not be restored to any time between its creation and that copy.
		b := &base{Config: storedConfig(info.Config), Created: info.Created, History: info.History, Time: info.Created}
		o.track = &track{base: b, through: b.Time, model: newModel(&b.Config), consumers: noConsumers}
	}
	old := o.track
	if old != nil {
		o.changes, o.err = w.advance(ctx, old, info, o.positions)
		if o.err == nil {
			o.config, old.messages, old.bytes = old.edited(info), info.State.Msgs, info.State.Bytes
		}
		if !errors.As(o.err, new(breakError)) {
			return
		}
		if old.broken == nil && errors.Is(o.err, errReconfigured) {
			w.endBeforeEdit(ctx, old)
		}
		old.close()
		old.broken, old.model = o.err, nil
	}
	if d := w.delayed[name]; d != nil && time.Now().Before(d.until) {
		o.retry, o.err = d, d.err
		return
	}
	if info != nil && info.Config.Retention != api.LimitsRetention {
		o.positions = nil // Acknowledged messages are missing from the copy, so only its own positions match it.
	}
	began := time.Now()
	t, err := w.copyWithRetries(ctx, name, o.positions)
	// A follower learns of a deletion from the next survey, which also shows whether it is still the same cluster.
	o.err, o.gone = err, isNotFound(err) && !w.head.Follow && len(w.head.Selection) == 0
	if err != nil {
		o.retry = &delay{time.Now().Add(min(4*time.Since(began), copyDelayMax)), err}
		return
	}
	t.diverged = old != nil && errors.Is(old.broken, errDiverged)
	switch o.track = t; {
	case !hasIncrements(&t.base.Config):
	case w.head.Streams[name] == 0 && (old == nil || !old.announced) && t.base.Created.After(w.head.From): // The stream is new, so there is no gap.
	case old != nil:
		o.ending = old.ending
		o.gap = &Gap{Stream: name, From: old.through, To: t.base.Time, Reason: old.broken.Error()}
		if errors.Is(old.broken, errSurplus) && !old.surplus.agreed.IsZero() {
			o.gap.From, o.verified = old.surplus.agreed, old.surplus.agreed
		}
	case !w.head.From.IsZero():
		o.gap = &Gap{Stream: name, From: later(t.base.Created, w.head.From), To: t.base.Time, Reason: "its first copy was late"}
	}
}

func (w *writer) copyWithRetries(ctx context.Context, name string, p *positions) (t *track, err error) {
	err = natskv.Retry{
		Attempts: copyAttempts,
		While: func(err error) bool { // A continuous backup retries at its next checkpoint.
			return !w.head.Follow && !natskv.Permanent(err) && !errors.As(err, new(targetError)) && !errors.As(err, new(*fs.PathError))
		},
		Retrying: func(err error) { w.notify(fmt.Sprintf("%s: the copy failed, will retry: %v", name, err)) },
	}.Do(ctx, func() error {
		t, err = w.copyStream(ctx, name, p)
		return err
	})
	return t, err
}

// describe returns the manifest for the outcomes, and updates the head and the tracks to match.
func (w *writer) describe(v *survey, outcomes map[string]*outcome) (m *manifest, failures []error) {
	h := w.head
	m = &manifest{Backup: h.ID, Index: h.Manifests, Time: v.time}
	newest := m.Time
	for _, name := range slices.Sorted(maps.Keys(outcomes)) {
		o := outcomes[name]
		switch {
		case o.gone:
			continue
		case o.err != nil:
			m.Missing, failures = append(m.Missing, name), append(failures, fmt.Errorf("%s: %w", name, o.err))
			continue
		case o.gap != nil:
			m.Gaps = append(m.Gaps, *o.gap)
		}
		if u := o.ending; u != nil {
			m.Streams = append(m.Streams, *u)
			if u.Changes != nil {
				h.Bytes += u.Changes.Size
			}
		}
		h.setPurges(name, o.purges)
		t, u := o.track, update{Name: name, Changes: o.changes, Config: o.config, Verified: o.verified}
		if !t.announced {
			u.Base, t.announced, newest = t.base, true, later(newest, t.base.Time)
		}
		for _, f := range u.files() {
			h.Bytes += f.Size
		}
		if u.Base != nil || u.Changes != nil || u.Config != nil {
			m.Streams = append(m.Streams, u)
		}
		t.through, h.Streams[name] = later(t.base.Time, m.Time), max(h.Streams[name], t.last)
		history := t.base.history()
		h.Histories.add(name, historyEnd{ID: history.ID, Parent: history.Parent, To: t.through, Revision: t.last,
			Messages: t.messages, Bytes: t.bytes}, u.Base != nil && t.diverged)
	}
	for _, name := range slices.Sorted(maps.Keys(w.tracks)) {
		if outcomes[name] == nil {
			w.tracks[name].close()
			delete(w.tracks, name)
			m.Deleted = append(m.Deleted, name)
		}
	}
	if h.From.IsZero() {
		h.From = newest
		if !w.previous.IsZero() {
			m.Gaps = append(m.Gaps, Gap{From: w.previous, To: newest, Reason: w.reason})
		}
	}
	return m, failures
}
