package backup

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
)

const (
	// DefaultBump is how far a restore advances a stream's revision by default.
	DefaultBump = api.RevisionJump

	revisionLimit = 1 << 53 // JavaScript clients cannot represent revisions from here on
)

// RestoreOptions select and adapt what is restored.
type RestoreOptions struct {
	From         string         // an Owner, or its cluster or account; needed if the target has several
	Backup       string         // an ID; empty selects by time
	To           time.Time      // zero: the latest state
	Ago          *time.Duration // instead of To: this long before the cluster's present time
	Streams      []string       // empty: all
	As           string         // a new name for the only stream or bucket
	Replicas     int            // 0 leaves the count to the server
	NoPlacement  bool
	SkipExisting bool
	ReplaceEmpty bool // take the place of a stream that has never been written to
	Bump         uint64
	Grow         bool // add api.JumpGrowth to the Bump of a bucket
	Notify       func(text string)

	// RollbackFlags are the flags with which kv rollback reaches the same target and server.
	RollbackFlags []string

	account  string   // the connection's account; empty if unknown
	uncopied []string // see plan
	lacks    []string // what the restored data is, or may be, missing; see lack
}

// Restored describes a restored stream.
type Restored struct {
	Stream       string    `json:"stream"`
	Backup       string    `json:"backup"`
	AsOf         time.Time `json:"as_of"`
	Messages     uint64    `json:"messages"`
	Erased       uint64    `json:"erased"` // messages that are left out because they were purged before they were backed up
	Consumers    int       `json:"consumers"`
	NextRevision *uint64   `json:"next_revision"` // nil for a mirror

	Earlier []EarlierHistory `json:"earlier_histories,omitempty"`
}

// job is the restore of one stream.
type job struct {
	*point
	config    api.StreamConfig
	from, to  string // the subject prefix of a renamed bucket or object store, and its replacement
	erased    uint64
	bytes     uint64   // the size of the restored messages
	revisions []uint64 // the revisions to send, unless all is set
	all       bool
	consumers []*archive.Consumer
	last      uint64 // including the bump
	lineage   api.Lineage

	replaceEmpty bool
}

// Restore creates streams from the backups. It creates nothing until it has checked all stream names and all required
// files. It continues past a stream that fails or was never copied, and returns the restored streams along with the error.
func (s *Store) Restore(ctx context.Context, session *cli.Session, o RestoreOptions) ([]Restored, error) {
	server := source{kvclient.Client{Session: session}}
	c, jobs, err := s.prepare(ctx, server, &o)
	if err != nil {
		return nil, explainDamage(err)
	}
	var files []*file
	for _, j := range jobs {
		files = append(files, j.files()...)
	}
	local, release, err := s.download(ctx, files)
	if err != nil {
		return nil, explainDamage(err)
	}
	defer release()
	for _, j := range jobs {
		if err := local.load(ctx, j, c, &o); err != nil {
			return nil, explainDamage(err)
		}
	}
	done := []Restored{}
	var failed []string
	var causes []*cli.Error
	for i, j := range jobs {
		r, err := local.run(ctx, server, j, &o)
		if err == nil {
			done = append(done, r)
			continue
		}
		if errors.Is(err, errOldServer) {
			return done, err
		}
		failed, causes = append(failed, kv.Label(j.config.Name)), append(causes, j.explain(err))
		if len(jobs) > 1 {
			o.Notify("warning: " + causes[len(causes)-1].Error())
		}
		if ctx.Err() != nil || !session.Conn.IsConnected() { // Each of the rest would only time out.
			for _, j := range jobs[i+1:] {
				failed = append(failed, kv.Label(j.config.Name))
			}
			break
		}
	}
	if len(failed) == 0 {
		return done, cmp.Or(o.uncopiedError(), o.lackError())
	}
	return done, o.errFailed(failed, causes, len(done) > 0)
}

// lack warns that the restored data is, or may be, incomplete. The restore continues, but ends with an error.
func (o *RestoreOptions) lack(format string, args ...any) {
	text := fmt.Sprintf(format, args...)
	o.lacks = append(o.lacks, text)
	o.Notify("warning: " + text)
}

func (o *RestoreOptions) lackError() error {
	if len(o.lacks) == 0 {
		return nil
	}
	return &cli.Error{Code: cli.ExitGeneral, Err: errors.New("the restore has finished, but data may be missing"), Hints: cli.FirstLines(o.lacks)}
}

// run restores one stream.
func (s *Store) run(ctx context.Context, server source, j *job, o *RestoreOptions) (r Restored, err error) {
	r = Restored{Stream: j.config.Name, Backup: j.backup, AsOf: j.asOf, Erased: j.erased, Consumers: len(j.consumers), Earlier: j.earlier}
	if j.config.Mirror != nil {
		if f := j.segment.Full; f != nil && f.Messages > 0 {
			o.Notify(fmt.Sprintf("warning: leaving out the saved messages of %s, because a mirror copies only from its origin", kv.Label(j.name)))
		}
		return r, server.request(ctx, "STREAM.CREATE."+j.config.Name, &j.config, new(struct{}))
	}
	r.NextRevision = new(j.last + 1)
	r.Messages, err = s.send(ctx, server, j, o.Notify)
	if err != nil {
		return r, err
	}
	if j.config.MaxBytes > 0 {
		if info, err := server.info(ctx, j.config.Name); err == nil && info.Config.MaxBytes > j.config.MaxBytes {
			o.Notify(kvclient.RaisedLimit(j.config.Name, j.config.MaxBytes, info.Config.MaxBytes))
		}
	}
	return r, nil
}

// explain returns the error of a job that has failed.
func (j *job) explain(err error) *cli.Error {
	if j.replaceEmpty && isError(err, api.ErrRestoreNameInUse) {
		return errWritten(kv.Label(j.config.Name))
	}
	e := &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("cannot restore %s: %w", kv.Label(j.config.Name), err)}
	if kvclient.Unplaceable(err) {
		e.Hints = append(e.Hints, "restore with one replica on any server: add --replicas 1 --no-placement")
	} else if kvclient.OutOfSpace(err) {
		e.Hints = append(e.Hints, kvclient.OutOfSpaceHint)
	}
	return e
}

// errFailed ends a restore with the first failure, and names the other streams that are missing.
func (o *RestoreOptions) errFailed(failed []string, causes []*cli.Error, partial bool) error {
	e := causes[0]
	for _, name := range o.uncopied {
		failed = append(failed, kv.Label(name)+" (its first copy never finished)")
	}
	if len(failed) > 1 {
		e.Err = fmt.Errorf("%w; also not restored: %s", e.Err, strings.Join(failed[1:], ", "))
	}
	for _, other := range causes[1:] {
		e.Hints = append(e.Hints, slices.DeleteFunc(other.Hints, func(hint string) bool { return slices.Contains(e.Hints, hint) })...)
	}
	if partial {
		e.Hints = append(e.Hints, "continue with the remaining streams: add --skip-existing")
	}
	return e
}

func errWritten(label string) *cli.Error {
	return &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s already exists and has been written to, so --replace-empty does not replace it", label),
		Hints: []string{"restore it under another name: --bucket NAME --as NEW", "or leave it as it is: --skip-existing"}}
}

func explainDamage(err error) error {
	switch d := asDamage(err); {
	case d == nil:
		return err
	case d.denied:
		return errDenied("restored nothing", d)
	}
	return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("restored nothing, because the backup is damaged: %w", err),
		Hints: []string{"list all damage with cleat backup verify", "choose an intact backup with --backup ID or --to-time"}}
}

// prepare returns the catalog of all owners, and the jobs in the order in which they must run.
func (s *Store) prepare(ctx context.Context, server source, o *RestoreOptions) (*catalog, []*job, error) {
	now := time.Now()
	if p, err := server.origin(ctx); err == nil && !p.Origin.Time.IsZero() { // Listing streams may not be permitted.
		now, o.account = p.Origin.Time, p.Origin.Account
		if err := server.RefuseOldFormat(ctx, "a restore"); err != nil {
			return nil, nil, err
		}
	}
	if o.Ago != nil {
		o.To = now.Add(-*o.Ago).UTC()
	}
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, nil, err
	}
	points, err := s.choosePoints(ctx, c, o)
	if err != nil {
		return nil, nil, err
	}
	if selected := len(points) + len(o.uncopied); o.As != "" && selected > 1 {
		return nil, nil, cli.Usagef("--as renames one bucket, but %d streams are selected: add --bucket NAME", selected)
	}
	var jobs, mirrors []*job
	for _, p := range points {
		switch j, err := newJob(ctx, server, p, o); {
		case err != nil:
			return nil, nil, err
		case j == nil:
		case j.config.Mirror != nil:
			mirrors = append(mirrors, j)
		default:
			jobs = append(jobs, j)
		}
	}
	if o.ReplaceEmpty {
		jobs = copiesFirst(jobs)
	}
	return c, append(jobs, mirrors...), nil
}

// choosePoints returns the restore points of the selected streams, from either kind of backup.
func (s *Store) choosePoints(ctx context.Context, all *catalog, o *RestoreOptions) ([]*point, error) {
	if len(all.heads)+len(all.damaged) == 0 {
		switch archives, err := s.findSingles(ctx, "", 1); {
		case err != nil:
			return nil, err
		case len(archives) > 0:
			return s.planSingles(ctx, archives, o)
		}
	}
	c, err := s.chooseOwner(all, o)
	if err != nil {
		return nil, err
	}
	points, err := s.plan(ctx, c, o)
	if err != nil {
		return nil, err
	}
	o.noteDamaged(c, points)
	o.noteLeftOut(c, points)
	s.noteEarlier(ctx, all, points, o)
	o.notePurges(c, points)
	if from := c.committed()[0].Owner.Account; from != "" && o.account != "" && from != o.account {
		o.Notify(fmt.Sprintf("warning: restoring the backup of account %s into account %s", from, o.account))
	}
	horizon, latest := slices.MinFunc(points, func(a, b *point) int { return a.asOf.Compare(b.asOf) }).asOf, c.committed()[0]
	for _, p := range points {
		if hasIncrements(&p.segment.Config) { // Other streams have removed their acknowledged messages, so their consumers cannot be rewound.
			p.horizon = horizon
		}
		if !o.To.IsZero() && !p.asOf.Equal(o.To) {
			o.Notify(fmt.Sprintf("warning: there are no increments of %s, so it is restored from its full copy of %s", kv.Label(p.name), Timestamp(p.asOf)))
		}
		if o.To.IsZero() && o.Backup == "" && slices.Contains(latest.Missing, p.name) {
			o.Notify(fmt.Sprintf("warning: the latest checkpoint lacks %s, so it is restored as of %s", kv.Label(p.name), Timestamp(p.asOf)))
		}
	}
	return points, nil
}

// newJob adapts a stream's configuration and checks that its name is free. It returns nil for a stream to skip.
func newJob(ctx context.Context, server source, p *point, o *RestoreOptions) (*job, error) {
	j := &job{point: p, config: *p.segment.configAt(p.cutoff)}
	j.config.Replicas, j.config.Metadata = server.API().RestoredReplicas(ctx, p.name, j.config.Replicas, j.config.Metadata, o.Replicas)
	if o.NoPlacement {
		j.config.Placement = nil
	}
	if o.As != "" {
		_, err := server.info(ctx, p.name)
		if err := j.rename(o.As, !isNotFound(err)); err != nil {
			return nil, err
		}
	}
	label := kv.Label(j.config.Name)
	j.replaceEmpty = o.ReplaceEmpty && j.config.Mirror == nil
	switch info, err := server.info(ctx, j.config.Name); {
	case isNotFound(err):
		return j, nil
	case err != nil:
		return nil, err
	case info.Config.Restoring():
		return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("another restore of %s is in progress", label),
			Hints: []string{"if that restore was interrupted, try again in a minute or delete the stream"}}
	case j.replaceEmpty && unwritten(info) && info.Applied == nil:
		return nil, errOldServer
	case j.replaceEmpty && unwritten(info):
		return j, nil
	case j.replaceEmpty && !o.SkipExisting:
		return nil, errWritten(label)
	case o.ReplaceEmpty && j.config.Mirror != nil && info.Config.Mirror != nil:
		o.Notify(fmt.Sprintf("skipping %s, because it exists and is a mirror", label))
	case !o.SkipExisting:
		hints := []string{"restore one bucket under another name: --bucket NAME --as NEW", "or restore only what is missing: --skip-existing"}
		if unwritten(info) && j.config.Mirror == nil {
			hints = append(hints, "or replace it, because it has never been written to: --replace-empty")
		}
		return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s already exists, and a restore never overwrites", label), Hints: hints}
	case j.segment.last > 0 && !j.descends(info, o.Bump):
		o.lack("skipping %s, because it exists, but it was created anew and lacks the data of its backup; "+
			"delete it and restore again, or restore beside it with --as", label)
	default:
		o.Notify(fmt.Sprintf("skipping %s, because it exists", label))
	}
	return nil, nil
}

// unwritten reports whether a stream has never stored a message.
func unwritten(info *api.StreamInfo) bool {
	return info.State.Msgs == 0 && info.State.LastTime.Unix() <= 0
}

// descends reports whether an existing stream is the one that was backed up, or was restored from it. Without
// histories, a restored stream is recognized by the jump in its revisions, or by messages that are older than the stream.
func (j *job) descends(info *api.StreamInfo, bump uint64) bool {
	if h, saved := info.History, j.segment.history(); h != nil && saved != nil && j.config.Mirror == nil && (h.Parent != "" || h.Cause == api.CauseMemoryLost) {
		return slices.ContainsFunc(h.Line(), func(a api.History) bool { return a.ID == saved.ID })
	}
	state, same := &info.State, info.Created.Equal(j.segment.Created)
	if j.segment.Created.IsZero() { // A single-stream backup has no creation time, only the time of its last message.
		same = j.asOf.IsZero() || !info.Created.After(j.asOf)
	}
	return same || j.config.Mirror != nil && info.Config.Mirror != nil ||
		bump > 0 && state.LastSeq >= j.segment.last+bump || state.Msgs > 0 && state.FirstTime.Before(info.Created)
}

// load verifies a job's files and works out what to send.
func (s *Store) load(ctx context.Context, j *job, c *catalog, o *RestoreOptions) error {
	st, err := s.replay(ctx, j.point, false)
	if err != nil {
		return err
	}
	j.consumers, j.last, j.all = st.consumers, st.last, st.model == nil
	if !j.all {
		j.revisions, j.erased = st.revisions(j.asOf)
	}
	j.lineage = api.Lineage{History: j.segment.history(), Revision: st.last, Sources: st.sources.positions,
		KeyEndFrom: st.policy.KeyEndFrom, SourceKeyEnds: st.policy.SourceKeyEnds}
	if err := s.measure(ctx, j, st); err != nil {
		return err
	}
	if st.sources.unknown && len(j.config.Sources) > 0 {
		o.Notify(fmt.Sprintf("warning: the backup lacks the positions of the sources of %s, so they may copy old values over its newer ones; "+
			"a restore with --as NEW has no sources", kv.Label(j.name)))
	}
	if j.erased > 0 {
		o.lack("%s lacks %s that a later purge erased before the backup received them", kv.Label(j.name), cli.Plural(int(j.erased), "message"))
	}
	if st.rewound {
		o.Notify(fmt.Sprintf("warning: the consumers of %s go back to %s or earlier, because another stream is restored to that time; "+
			"to avoid that, restore it separately", kv.Label(j.name), Timestamp(j.horizon)))
	}
	return j.bump(c, o)
}

// bump advances the restored stream's last revision to the highest revision in any backup plus o.Bump. The gap avoids
// reusing revisions that were written after the backup, which clients may hold as fencing tokens.
func (j *job) bump(c *catalog, o *RestoreOptions) error {
	by, now, bucket := o.Bump, time.Now(), kv.IsBucket(j.config.Name)
	if by == 0 {
		return nil
	}
	for _, h := range c.heads {
		j.last = max(j.last, h.Streams[j.name], h.Streams[j.config.Name])
	}
	memory := bucket && j.config.Storage == api.MemoryStorage
	if o.Grow && bucket && !memory {
		began := j.segment.History.OrFirst(j.segment.Created).Time
		if began.IsZero() { // An archive of nats-server has only the time of its last write.
			began = j.asOf
		}
		by += api.JumpGrowth(began, now)
	}
	if by >= revisionLimit || j.last+by+1 >= revisionLimit {
		return cli.Usagef("--bump-revision %d would move %s from revision %d to 2^53 or beyond: use a smaller value", by, kv.Label(j.name), j.last)
	}
	j.last = api.RestoredRevision(j.last, by, memory, now)
	return nil
}
