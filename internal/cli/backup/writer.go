package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
)

const (
	streamsMax    = 4 // copied or read concurrently
	copyAttempts  = 6 // attempts to copy a stream in a one-time backup; enough to outlast a failover
	progressEvery = 2 * time.Second
)

// Options configure Create and Follow.
type Options struct {
	Selection []string          // names of streams or buckets; empty selects the whole account
	Notify    func(text string) // reports progress; called concurrently
}

// writer writes one backup, one checkpoint at a time.
type writer struct {
	store    *Store
	source   source
	notify   func(string)
	head     *head
	tracks   map[string]*track
	files    atomic.Int64
	buffered *atomic.Int64
	begun    bool      // the head is in the target
	previous time.Time // the end of the backup that this one could not continue
	reason   string    // why that backup could not be continued
}

func (s *Store) newWriter(session *cli.Session, o Options, follow bool) *writer {
	now := time.Now().UTC()
	return &writer{
		store: s, source: source{kvclient.Client{Session: session}}, notify: o.Notify, tracks: map[string]*track{}, buffered: new(atomic.Int64),
		head: &head{ID: newID(now), Started: now, Follow: follow, Selection: normalize(o.Selection), Recipients: s.recipientNames,
			Streams: map[string]uint64{}},
	}
}

func normalize(selection []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(selection)))
}

// Create takes one full backup. If some streams fail, it commits the others as a partial backup and returns both the
// summary and an error.
func (s *Store) Create(ctx context.Context, session *cli.Session, o Options) (*Summary, error) {
	w := s.newWriter(session, o, false)
	defer w.close()
	v, err := w.source.survey(ctx, w.head.Selection)
	if err != nil {
		return nil, err
	}
	if err := v.check(w.head.Selection); err != nil {
		return nil, err
	}
	if len(v.streams) == 0 { // An empty backup would become the one that restore and prune prefer.
		return nil, &cli.Error{Code: cli.ExitNotFound, Err: errors.New("the account has no streams to back up"),
			Hints: []string{"check the server and the user"}}
	}
	failures, err := w.checkpoint(ctx, v)
	if err != nil {
		return nil, err
	}
	sum := w.head.summary()
	if len(failures) > 0 {
		return &sum, &cli.Error{Code: cli.ExitCode(failures[0]),
			Err: fmt.Errorf("backup %s is partial: it lacks %s: %w", sum.ID, strings.Join(sum.Missing, ", "), failures[0])}
	}
	return &sum, nil
}

// check fails if a selected name matches no stream.
func (v *survey) check(selection []string) error {
	names := slices.Collect(maps.Keys(v.streams))
	for _, name := range selection {
		if !slices.ContainsFunc(names, func(stream string) bool { return selects([]string{name}, stream) }) {
			return &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("there is no bucket or stream named %q", name)}
		}
	}
	return nil
}

func (w *writer) close() {
	for _, t := range w.tracks {
		t.close()
	}
}

func (w *writer) createFile(kind string) (*fileWriter, error) {
	f, err := w.store.createFile(fmt.Sprintf("%s/%s-%08d", w.head.ID, kind, w.files.Add(1)))
	if err != nil {
		return nil, targetError{err}
	}
	return f, nil
}

// outcome is the result of a checkpoint for one stream.
type outcome struct {
	track   *track
	changes *file
	config  *api.StreamConfig // if it changed
	gap     *Gap
	gone    bool
	err     error
}

// checkpoint backs up each stream in v up to the last revision that v records for it, and commits the result. failures
// has an error for each stream that could not be backed up. If err is set, the writer must not be used again.
func (w *writer) checkpoint(ctx context.Context, v *survey) (failures []error, err error) {
	h := w.head
	if !w.begun {
		if err := writeRecord(ctx, w.store.Target, h.ID+"/"+headName, h); err != nil {
			return nil, err
		}
		w.begun = true
	}
	m := &manifest{Backup: h.ID, Index: h.Manifests, Time: v.time}
	names := slices.Sorted(maps.Keys(v.streams))
	outcomes := make([]outcome, len(names))
	work, abort := context.WithCancelCause(ctx)
	defer abort(nil)
	forEach(len(names), streamsMax, func(i int) {
		if outcomes[i] = w.visit(work, names[i], v.streams[names[i]]); errors.As(outcomes[i].err, new(targetError)) {
			abort(outcomes[i].err)
		}
	})
	newest := m.Time
	for i, o := range outcomes {
		name, t := names[i], o.track
		if t != nil {
			w.tracks[name] = t
		}
		switch {
		case o.gone:
			delete(v.streams, name)
			continue
		case o.err != nil:
			m.Missing, failures = append(m.Missing, name), append(failures, fmt.Errorf("%s: %w", name, o.err))
			continue
		case o.gap != nil:
			m.Gaps = append(m.Gaps, *o.gap)
		}
		u := update{Name: name, Changes: o.changes, Config: o.config}
		if !t.announced {
			if u.Base, t.announced, newest = t.base, true, later(newest, t.base.Time); t.base.Full != nil {
				h.Bytes += t.base.Full.Size
			}
		}
		if u.Changes != nil {
			h.Bytes += u.Changes.Size
		}
		if u.Base != nil || u.Changes != nil || u.Config != nil {
			m.Streams = append(m.Streams, u)
		}
		t.through, h.Streams[name] = later(t.base.Time, m.Time), max(h.Streams[name], t.last)
	}
	if work.Err() != nil {
		return nil, context.Cause(work)
	}
	if len(failures) == len(names) && len(names) > 0 && !h.Follow {
		return nil, failures[0]
	}
	for _, name := range slices.Sorted(maps.Keys(w.tracks)) {
		if _, exists := v.streams[name]; !exists {
			w.tracks[name].close()
			delete(w.tracks, name)
			m.Deleted = append(m.Deleted, name)
		}
	}
	if h.From.IsZero() {
		if h.From = newest; !w.previous.IsZero() {
			m.Gaps = append(m.Gaps, Gap{From: w.previous, To: newest, Reason: w.reason})
		}
	}
	return failures, w.commit(ctx, m)
}

func (w *writer) commit(ctx context.Context, m *manifest) error {
	h := w.head
	if err := writeRecord(ctx, w.store.Target, manifestName(h.ID, m.Index), m); err != nil {
		return err
	}
	h.Manifests, h.To, h.Missing = h.Manifests+1, later(h.From, m.Time), m.Missing
	if len(m.Missing) == 0 {
		h.Complete = m.Time
	}
	h.GapCount, h.Gaps = h.GapCount+len(m.Gaps), append(h.Gaps, m.Gaps...)
	h.Gaps = h.Gaps[max(0, len(h.Gaps)-gapsKept):]
	if err := writeRecord(ctx, w.store.Target, h.ID+"/"+headName, h); err != nil {
		return err
	}
	for _, g := range m.Gaps {
		w.notify("recorded a " + g.String())
	}
	return nil
}

func (g Gap) String() string {
	return fmt.Sprintf("gap in %s from %s to %s: %s", cmp.Or(g.Stream, "all streams"), Timestamp(g.From), Timestamp(g.To), g.Reason)
}

// visit backs up one stream. It writes only the changes if they are certain to continue the previous file without a
// gap, and a full copy otherwise. info is nil if the stream's state is unknown.
func (w *writer) visit(ctx context.Context, name string, info *api.StreamInfo) (o outcome) {
	o.track = w.tracks[name]
	switch h := w.head; {
	case ctx.Err() != nil:
		o.err = ctx.Err()
		return o
	case info == nil && h.Follow:
		o.err = errors.New("the stream has no leader")
		return o
	case o.track == nil && info != nil && !h.To.IsZero() && info.Created.After(h.To) && hasIncrements(&info.Config):
		// The stream was created after the last checkpoint, so back it up incrementally from its first revision. With a
		// full copy, it could not be restored to any time between its creation and that copy.
		b := &base{Config: storedConfig(info.Config), Created: info.Created, Time: info.Created}
		o.track = &track{base: b, through: b.Time, model: newModel(&b.Config), consumers: noConsumers}
	}
	old := o.track
	if old != nil {
		if o.changes, o.err = w.advance(ctx, old, info); o.err == nil {
			o.config = old.edited(info)
		}
		if !errors.As(o.err, new(breakError)) {
			return o
		}
		old.close()
		old.broken, old.model = o.err, nil
	}
	for attempt := 1; ; attempt++ {
		t, err := w.copyStream(ctx, name)
		if o.err, o.gone = err, isNotFound(err) && len(w.head.Selection) == 0; err == nil {
			switch o.track = t; {
			case !hasIncrements(&t.base.Config):
			case old != nil:
				o.gap = &Gap{Stream: name, From: old.through, To: t.base.Time, Reason: old.broken.Error()}
			case !w.head.From.IsZero():
				o.gap = &Gap{Stream: name, From: later(t.base.Created, w.head.From), To: t.base.Time, Reason: "its first copy was late"}
			}
			return o
		}
		if w.head.Follow || attempt == copyAttempts || refusal(err) != nil || cli.ExitCode(err) == cli.ExitAuth ||
			errors.As(err, new(targetError)) || !pause(ctx, retryPause) {
			return o
		}
		w.notify(fmt.Sprintf("%s: the copy failed, will retry: %v", name, err))
	}
}
