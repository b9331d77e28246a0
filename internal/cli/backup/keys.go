package backup

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/keyfile"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/subject"
	"github.com/cleatkv/cleat/internal/sys/loop"
)

const (
	checkpointWait = 15 * time.Second // for a continuous backup to reach a recent moment; its default lag is 10 s
	checkpointPoll = 500 * time.Millisecond
	runningWithin  = 90 * time.Second // a continuous backup that is running has written its head this recently
)

// KeysQuery selects an earlier state of a live bucket.
type KeysQuery struct {
	Live     *natskv.Bucket
	Filter   string
	Revision *uint64 // if nil, Time selects the state
	Before   bool    // select the state just before Revision, or before its whole transaction
	Time     time.Time

	From, Backup string // as in RestoreOptions; either also accepts an unrelated bucket of the same name
	Notify       func(text string)
	Rollback     func(to string) string // returns the command that repeats the rollback with --to
}

func (q *KeysQuery) stream() string { return q.Live.Info.Config.Name }

// Keys is the state of a bucket in a backup.
type Keys struct {
	Backup   string
	Revision uint64
	kvclient.Saved
}

// ReadKeys returns a bucket's keys at a moment, for a rollback. It verifies every file that the state depends on.
func (s *Store) ReadKeys(ctx context.Context, session *cli.Session, q KeysQuery) (*Keys, error) {
	p, err := s.findKeys(ctx, &q, liveOwner(ctx, session))
	if err == nil {
		err = q.checkEpoch(p)
	}
	if err == nil {
		err = q.checkCopyTime(ctx, session, p)
	}
	var keys *Keys
	if err == nil {
		keys, err = s.readKeys(ctx, p, kv.Subject(q.Live.Name, ""), q.Filter)
	}
	err = explainDamage(err)
	if e, ok := errors.AsType[*cli.Error](err); ok {
		for i := range e.Hints { // The planner advises in the flags of a restore.
			e.Hints[i] = strings.ReplaceAll(e.Hints[i], "--to-time", "--to")
		}
	}
	return keys, err
}

// liveOwner returns the cluster and account of a connection, or the zero value if the user may not list streams.
func liveOwner(ctx context.Context, session *cli.Session) Owner {
	session.Tolerate("STREAM.LIST")
	p, err := source{kvclient.Client{Session: session}}.origin(ctx)
	if err != nil {
		return Owner{}
	}
	return p.owner()
}

func (q *KeysQuery) options(live Owner) *RestoreOptions {
	return &RestoreOptions{From: q.From, Backup: q.Backup, To: q.Time, Streams: []string{q.stream()}, Notify: q.Notify, account: live.Account}
}

// preferOwner narrows a catalog to one owner's backups. Of several owners, it prefers that of the live bucket.
func (s *Store) preferOwner(c *catalog, o *RestoreOptions, live Owner) (*catalog, error) {
	if o.From == "" && live != (Owner{}) && slices.ContainsFunc(c.of(live).committed(), o.mayUse) {
		o.From = live.String()
		return c.of(live), nil // without the note of chooseOwner: the query may still read another owner's ancestors
	}
	return s.chooseOwner(c, o)
}

// findKeys returns the point that a query selects.
func (s *Store) findKeys(ctx context.Context, q *KeysQuery, live Owner) (*point, error) {
	c, err := s.awaitCheckpoint(ctx, q, live)
	if err != nil {
		return nil, err
	}
	o := q.options(live)
	if len(c.heads)+len(c.damaged) == 0 {
		return s.findSingle(ctx, q, o)
	}
	if q.Before {
		ends, err := s.lineEnds(ctx, c, q, live)
		if err != nil {
			return nil, err
		}
		return s.findBefore(ctx, ends, q)
	}
	own, err := s.preferOwner(c, o, live)
	if err != nil {
		return nil, err
	}
	p, err := s.findMoment(ctx, own, o, q)
	if cli.ExitCode(err) != cli.ExitNotFound {
		return p, err
	}
	for _, earlier := range q.earlierOwners(c, own) {
		if p, err := s.findMoment(ctx, earlier, o, q); err == nil && q.descendsFrom(p.segment) && q.precedesEpoch(p) {
			return p, nil
		}
	}
	return nil, err
}

// findMoment returns the point at the queried revision or time, in the backups of one owner.
func (s *Store) findMoment(ctx context.Context, c *catalog, o *RestoreOptions, q *KeysQuery) (*point, error) {
	if q.Revision != nil {
		return s.findRevision(ctx, c, o, *q.Revision)
	}
	points, err := s.plan(ctx, c, o)
	if err != nil {
		return nil, err
	}
	return points[0], nil
}

// awaitCheckpoint returns the catalog. If a continuous backup is about to save the queried moment, it waits for that.
func (s *Store) awaitCheckpoint(ctx context.Context, q *KeysQuery, live Owner) (*catalog, error) {
	info := q.Live.Info
	running := func(h *head) bool {
		return h.Follow && selects(h.Selection, q.stream()) && info.TimeStamp.Sub(h.To) < runningWithin && (live == Owner{} || h.Owner == live)
	}
	behind := func(h *head) bool {
		if q.Revision != nil {
			return h.Streams[q.stream()] < *q.Revision && *q.Revision <= info.State.LastSeq
		}
		return h.To.Before(q.Time) && q.Time.Sub(info.TimeStamp) < time.Second // A time may be rounded up to its second's end.
	}
	for deadline, first := time.Now().Add(checkpointWait), true; ; first = false {
		c, err := s.catalog(ctx)
		if err != nil {
			return nil, err
		}
		heads := c.committed()
		if i := slices.IndexFunc(heads, running); i < 0 || !behind(heads[i]) || time.Now().After(deadline) {
			return c, nil
		}
		if first {
			q.Notify("waiting for the continuous backup to save the latest changes")
		}
		if !loop.Sleep(ctx, checkpointPoll) {
			return nil, ctx.Err()
		}
	}
}

// singleOf returns the point of a single-stream backup.
func (s *Store) singleOf(ctx context.Context, o *RestoreOptions) (*point, error) {
	archives, err := s.findSingles(ctx, "", 1)
	if err != nil {
		return nil, err
	}
	if len(archives) == 0 {
		return nil, s.errEmpty()
	}
	points, err := s.planSingles(ctx, archives, &RestoreOptions{Streams: o.Streams})
	if err != nil {
		return nil, err
	}
	return points[0], nil
}

// findSingle returns the point of a single-stream backup, if that is not later than the queried moment.
func (s *Store) findSingle(ctx context.Context, q *KeysQuery, o *RestoreOptions) (*point, error) {
	p, err := s.singleOf(ctx, o)
	if err != nil {
		return nil, err
	}
	if q.Before {
		return q.lastStateBefore([]*point{p})
	}
	if q.Revision != nil && *q.Revision != p.segment.last || q.Revision == nil && q.Time.Before(p.asOf) {
		return nil, cli.WithHints(errNotCovered(fmt.Sprintf("%s has only one state of the bucket", s.Target), time.Time{}, time.Time{}),
			"to use it: --to "+Timestamp(p.asOf))
	}
	return p, nil
}

// findRevision returns the point directly after a revision was written, or else the first full copy that ends with it.
func (s *Store) findRevision(ctx context.Context, c *catalog, o *RestoreOptions, revision uint64) (*point, error) {
	name := o.Streams[0]
	heads, err := s.candidates(c, o)
	if err != nil {
		return nil, err
	}
	if err := checkUnique(s.histories(ctx, c)[name], name, revision); err != nil {
		return nil, err
	}
	var reached time.Time // the end of the first backup that has the revision or later ones
	for _, h := range slices.Backward(heads) {
		if h.Streams[name] < revision || !reached.IsZero() && h.From.After(reached) {
			continue
		}
		if reached.IsZero() {
			reached = h.To
		}
		line, err := s.timeline(ctx, c, h)
		if err != nil {
			return nil, err
		}
		for _, seg := range line.segments[name] {
			if at, err := s.timeOf(ctx, seg, revision); err != nil || !at.IsZero() {
				return &point{name: name, backup: h.ID, segment: seg, cutoff: at, asOf: at, upTo: revision}, err
			}
		}
	}
	return nil, &cli.Error{Code: cli.ExitNotFound, Err: fmt.Errorf("no backup has %s at revision %d", kv.Label(name), revision),
		Hints: []string{"give --to a time instead; cleat backup list shows the times that the backups cover"}}
}

// checkUnique refuses a revision that several epochs of a stream may have issued.
func checkUnique(epochs []savedHistory, name string, revision uint64) error {
	epochs = slices.DeleteFunc(epochs, func(e savedHistory) bool { return e.Revision < revision })
	var hints []string
	for _, e := range epochs {
		if !slices.ContainsFunc(epochs, func(parent savedHistory) bool { return parent.ID == e.Parent }) {
			hints = append(hints, fmt.Sprintf("one ends at revision %d: --to %s", e.Revision, Timestamp(e.To)))
		}
	}
	if len(hints) < 2 {
		return nil
	}
	return cli.WithHints(cli.Usagef("revision %d is ambiguous, because the backup has several epochs of %s; give a time instead",
		revision, kv.Label(name)), hints...)
}

// timeOf returns the first time at which a segment is at a revision, or the zero time if it never is.
func (s *Store) timeOf(ctx context.Context, seg *segment, revision uint64) (at time.Time, err error) {
	if seg.Full != nil && seg.Full.Last == revision || seg.Full == nil && revision == 0 {
		return seg.Time, nil
	}
	if i := slices.IndexFunc(seg.changes, func(c increment) bool { return c.After < revision && revision <= c.Last }); i >= 0 {
		err = s.readFile(ctx, seg.changes[i].file, seg.Config.Name, &visitor{message: func(m *storage.Message) error {
			if m.Seq == revision {
				at = time.Unix(0, m.Time).UTC()
			}
			return nil
		}})
	}
	return at, err
}

// accepts reports whether the live bucket descends from a segment, or the query has named its source.
func (q *KeysQuery) accepts(seg *segment) bool {
	return seg.history() == nil || q.From != "" || q.Backup != "" || q.descendsFrom(seg)
}

// checkEpoch refuses a point that has no keys to offer, or that the live bucket does not descend from.
func (q *KeysQuery) checkEpoch(p *point) error {
	switch {
	case p.segment.Config.Mirror != nil:
		return fmt.Errorf("bucket %s was a mirror then, so the backup has none of its keys; choose a time after its promotion", q.Live.Name)
	case !q.accepts(p.segment):
		return &cli.Error{Code: cli.ExitConflict, Hints: []string{"to roll back to its keys anyway, add: --backup " + cli.Words(p.backup)},
			Err: fmt.Errorf("the backup as of %s is of another bucket named %s, which was deleted or is in another cluster or account",
				Timestamp(p.asOf), q.Live.Name)}
	}
	return nil
}

// readKeys returns the newest entry at a point of each key that matches a filter. prefix precedes keys in subjects.
func (s *Store) readKeys(ctx context.Context, p *point, prefix, filter string) (*Keys, error) {
	local, release, err := s.download(ctx, p.files())
	if err != nil {
		return nil, err
	}
	defer release()
	st, err := local.replay(ctx, p, true)
	if err != nil {
		return nil, err
	}
	st.model.settle(p.asOf.UnixNano())
	stored, newest := st.model.revisions(), map[string]api.PastEntry{}
	shapeKeys, shapes := keyfile.ShapeKeysAbove(filter), []api.PastEntry(nil)
	near := map[uint64]api.Write{} // A checkpoint never ends inside a transaction, so the files have all of it.
	collect := func(m *storage.Message) error {
		key, isKey := strings.CutPrefix(m.Subject, prefix)
		selected := isKey && subject.Match(filter, key)
		_, isStored := slices.BinarySearch(stored, m.Seq)
		isNear := max(m.Seq, st.last)-min(m.Seq, st.last) <= api.TransactionWritesMax
		if isNear {
			near[m.Seq] = api.Write{Batch: api.BatchRangeOf(m.Seq, m.Header), Time: m.Time, Selected: selected}
		}
		if selected && isStored {
			newest[key] = st.pastEntry(key, m, p)
		} else if isKey && slices.Contains(shapeKeys, key) && m.Seq <= st.last+api.TransactionWritesMax {
			if !isNear { // Of the versions before the transaction, only the last one matters.
				shapes = slices.DeleteFunc(shapes, func(e api.PastEntry) bool { return e.Key == key })
			}
			shapes = append(shapes, st.pastEntry(key, m, p))
		}
		return nil
	}
	for _, f := range p.files() {
		if err := local.readFile(ctx, f, p.name, &visitor{message: collect}); err != nil {
			return nil, err
		}
	}
	txn := api.FindTransaction(st.last, func(seq uint64) api.Write { return near[seq] })
	shapes = slices.DeleteFunc(shapes, func(e api.PastEntry) bool { return e.Revision > txn.Boundary(st.last) })
	saved := kvclient.Saved{Entries: slices.Collect(maps.Values(newest)), Shapes: shapes, Transaction: txn,
		AsOf: p.asOf, MaxAge: p.segment.configAt(p.cutoff).MaxAge}
	return &Keys{Backup: p.backup, Revision: st.last, Saved: saved}, nil
}

// ownTTL returns the TTL with which a message was stored, in the form of api.PastEntry.TTL.
func ownTTL(m *storage.Message, config *api.StreamConfig) time.Duration {
	switch expires := ownDeadline(m, config); expires {
	case 0:
		return 0
	case storage.NeverExpires:
		return -1
	default:
		return time.Duration(max(expires-m.Time, 1))
	}
}

func (st *state) pastEntry(key string, m *storage.Message, p *point) api.PastEntry {
	return api.PastEntry{Key: key, Revision: m.Seq, Created: time.Unix(0, m.Time).UTC(), Value: slices.Clone(m.Data),
		Deleted: kv.OperationOf(m.Header) != kv.Put, Erased: st.blanks[m.Seq], TTL: ownTTL(m, &p.segment.Config),
		Leased: slices.ContainsFunc(api.LeaseHeaders, func(name string) bool { return header.Has(m.Header, name) })}
}
