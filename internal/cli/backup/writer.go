package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/natskv"
)

const (
	streamsMax    = 4 // copied or read concurrently
	copyAttempts  = 6 // attempts to copy a stream in a one-time backup; enough to outlast a failover
	progressEvery = 2 * time.Second
	closeWait     = 10 * time.Second
)

// Options configure Create and Follow.
type Options struct {
	Selection []string          // names of streams or buckets; empty selects the whole account
	Notify    func(text string) // reports progress; called concurrently

	Unencrypted    bool // the user accepts a plain backup of a server that encrypts its data
	TargetEncrypts bool // S3 is asked to encrypt the files
}

// writer writes one backup, one checkpoint at a time.
type writer struct {
	store    *Store
	source   source
	notify   func(string)
	head     *head
	tracks   map[string]*track
	delayed  map[string]*delay
	files    atomic.Int64
	buffered *atomic.Int64
	surveyed time.Time // when the previous checkpoint listed the streams
	alone    bool      // the target had no other backup
	mustList bool      // the user may not request the info of the selected streams
	previous time.Time // the end of the backup that this one could not continue
	reason   string    // why that backup could not be continued

	chain       []stored // the committed files, including those of the ancestors
	uncommitted fileNames
	saved       savedHead
}

// savedHead describes the head as it was last written to the target. It lags behind writer.head while nothing changes.
type savedHead struct {
	begun   bool // the backup's directory may exist
	unknown bool // the last write failed, and may or may not have taken effect
	stale   bool

	at, changed time.Time     // the last write, and the last write with a new manifest
	idleMax     time.Duration // the longest time between two writes
}

// fileNames is a list that is safe for concurrent use.
type fileNames struct {
	mu    sync.Mutex
	names []string
}

func (l *fileNames) add(name string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.names = append(l.names, name)
}

func (l *fileNames) take() (names []string) {
	l.mu.Lock()
	defer l.mu.Unlock()
	names, l.names = l.names, nil
	return names
}

func (s *Store) newWriter(session *cli.Session, o Options, follow bool) *writer {
	now := time.Now().UTC()
	return &writer{
		store: s, source: source{kvclient.Client{Session: session}}, notify: o.Notify, buffered: new(atomic.Int64),
		tracks: map[string]*track{}, delayed: map[string]*delay{},
		head: &head{ID: newID(now), Started: now, Follow: follow, Selection: normalize(o.Selection), Recipients: s.recipientNames,
			Streams: map[string]uint64{}, Histories: historyEnds{}},
	}
}

func normalize(selection []string) []string {
	return slices.Compact(slices.Sorted(slices.Values(selection)))
}

// Create takes one full backup. If some streams fail or do not exist, it commits the others and returns both the
// summary and an error.
func (s *Store) Create(ctx context.Context, session *cli.Session, o Options) (*Summary, error) {
	w := s.newWriter(session, o, false)
	defer w.close()
	v, err := w.survey(ctx)
	if err != nil {
		return nil, err
	}
	absent := v.check(w.head.Selection)
	if len(v.streams) == 0 { // An empty backup would become the one that restore and prune prefer.
		return nil, cmp.Or[error](absent, &cli.Error{Code: cli.ExitNotFound, Err: errors.New("the account has no streams to back up"),
			Hints: []string{"check the server and the user"}})
	}
	switch c, err := s.catalog(ctx); {
	case natskv.Denied(err): // A one-time backup needs only the permission to write. Its target may be an existing one.
		w.head.Owner = v.owner
	case err != nil:
		return nil, err
	default:
		if err := s.checkPlaintext(c, v, o); err != nil {
			return nil, err
		}
		if err := w.identify(ctx, c, v); err != nil {
			return nil, err
		}
		w.noteOtherOwners(c)
	}
	failures, err := w.checkpoint(ctx, v)
	if err != nil {
		return nil, err
	}
	sum := w.head.summary()
	switch {
	case len(failures) > 0:
		return &sum, &cli.Error{Code: cli.ExitCode(failures[0]),
			Err: fmt.Errorf("backup %s is partial: it lacks %s: %w", sum.ID, strings.Join(sum.Missing, ", "), failures[0])}
	case absent != nil:
		return &sum, fmt.Errorf("backup %s has only %s: %w", sum.ID, strings.Join(sum.Streams, ", "), absent)
	}
	return &sum, nil
}

// noteOtherOwners warns if this is the first backup of its owner in a target that has other owners' backups.
func (w *writer) noteOtherOwners(c *catalog) {
	if heads := c.committed(); len(heads) > 0 && len(c.of(w.head.Owner).committed()) == 0 {
		w.notify(fmt.Sprintf("warning: the backups in %s belong to %s, and this server is %s; they are kept apart, so a restore will need --from",
			w.store.Target, heads[0].Owner, w.head.Owner))
	}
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

func (w *writer) createFile(kind string) (*fileWriter, error) {
	f, err := w.store.createFile(fmt.Sprintf("%s/%s-%08d", w.head.ID, kind, w.files.Add(1)))
	if err != nil {
		return nil, targetError{err}
	}
	return f, nil
}

// commit records a checkpoint. If nothing has changed, it writes no manifest, and rewrites the head only at growing
// intervals.
func (w *writer) commit(ctx context.Context, m *manifest) error {
	h := w.head
	idle := h.Manifests > 0 && len(m.Streams)+len(m.Deleted)+len(m.Gaps) == 0 && slices.Equal(m.Missing, h.Missing)
	if idle {
		h.Idle = later(h.Idle, m.Time)
	} else {
		m.Idle = h.Idle
		w.uncommitted.add(manifestName(h.ID, m.Index))
		if err := writeRecord(ctx, w.store.Target, manifestName(h.ID, m.Index), m); err != nil {
			return err
		}
		h.Manifests, h.Idle, h.Missing = h.Manifests+1, time.Time{}, m.Missing
		h.GapCount, h.Gaps = h.GapCount+len(m.Gaps), append(h.Gaps, m.Gaps...)
		h.Gaps = h.Gaps[max(0, len(h.Gaps)-gapsKept):]
	}
	h.To = later(h.From, m.Time)
	if len(m.Missing) == 0 {
		h.Complete = m.Time
	}
	if s := &w.saved; idle && time.Since(s.at) < min(s.idleMax, s.at.Sub(s.changed)) {
		s.stale = true
		return nil
	}
	if err := w.saveHead(ctx); err != nil || idle {
		return err
	}
	w.uncommitted.take()
	w.chain, w.saved.changed = append(w.chain, m.files()...), w.saved.at
	for _, g := range m.Gaps {
		w.notify("recorded a " + g.String())
	}
	return nil
}

func (w *writer) saveHead(ctx context.Context) error {
	err := writeRecord(ctx, w.store.Target, w.head.ID+"/"+headName, w.head)
	s := &w.saved
	s.begun, s.unknown, s.stale, s.at = true, err != nil, false, time.Now()
	return err
}

// close stops following the streams, brings the head up to date, and deletes the files of a checkpoint that failed. If
// the target refuses that, the backup is still valid, and a prune deletes the files later.
func (w *writer) close() {
	for _, t := range w.tracks {
		t.close()
	}
	ctx, cancel := context.WithTimeout(context.Background(), closeWait)
	defer cancel()
	leftovers, committed := w.uncommitted.take(), w.head.Manifests
	if w.saved.unknown && committed > 0 {
		h, err := w.store.readHead(ctx, w.head.ID)
		if err != nil || h == nil || h.Manifests == committed {
			return
		}
		committed = h.Manifests
	}
	if w.saved.begun && committed == 0 {
		_ = w.store.delete(ctx, w.head)
		return
	}
	for _, name := range leftovers {
		_ = w.store.Target.remove(ctx, name)
	}
	if w.saved.stale && len(leftovers) == 0 {
		_ = w.saveHead(ctx)
	}
}

func (g Gap) String() string {
	return fmt.Sprintf("gap in %s from %s to %s: %s", cmp.Or(g.Stream, "all streams"), Timestamp(g.From), Timestamp(g.To), g.Reason)
}
