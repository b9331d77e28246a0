package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/storage"
)

const (
	// DefaultBump is how far a restore advances a bucket's revision by default, so that revisions issued after the
	// backup are not reused. It is far more than the writes that a bucket receives between a backup and a restore.
	DefaultBump = 1_000_000_000

	revisionLimit = 1 << 53 // JavaScript clients cannot represent revisions from here on
	restoreWait   = 5 * time.Minute
)

// RestoreOptions select and adapt what is restored.
type RestoreOptions struct {
	Backup       string    // an ID; empty selects by time
	To           time.Time // zero: the latest state
	Streams      []string  // empty: all
	As           string    // a new name for the only stream or bucket
	Replicas     int       // 0 keeps the backup's
	NoPlacement  bool
	SkipExisting bool
	Bump         uint64
	Notify       func(text string)
}

// Restored describes a restored stream.
type Restored struct {
	Stream       string    `json:"stream"`
	Backup       string    `json:"backup"`
	AsOf         time.Time `json:"as_of"`
	Messages     uint64    `json:"messages"`
	Consumers    int       `json:"consumers"`
	NextRevision *uint64   `json:"next_revision"` // nil for a mirror
}

// Label names a stream as a bucket if it is one.
func Label(stream string) string {
	if bucket, ok := kv.BucketName(stream); ok {
		return "bucket " + bucket
	}
	return "stream " + stream
}

// job is the restore of one stream.
type job struct {
	*point
	config    api.StreamConfig
	revisions []uint64 // the revisions to send, unless all is set
	all       bool
	consumers []*archive.Consumer
	last      uint64 // including the bump
}

// Restore creates streams from the backups. It creates nothing until it has checked all stream names and all required
// files. If it fails partway, it returns the streams restored so far along with the error.
func (s *Store) Restore(ctx context.Context, session *cli.Session, o RestoreOptions) ([]Restored, error) {
	server := source{kvclient.Client{Session: session}}
	jobs, err := s.prepare(ctx, server, &o)
	if asDamage(err) != nil {
		return nil, &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("restored nothing, because the backup is damaged: %w", err),
			Hints: []string{"list all damage with cleat backup verify", "choose an intact backup with --backup ID or --to-time"}}
	}
	if err != nil {
		return nil, err
	}
	done := []Restored{}
	for _, j := range jobs {
		r := Restored{Stream: j.config.Name, Backup: j.backup, AsOf: j.asOf, Consumers: len(j.consumers)}
		if j.config.Mirror != nil {
			err = server.request(ctx, "STREAM.CREATE."+j.config.Name, &j.config, new(struct{}))
		} else {
			r.NextRevision = new(j.last + 1)
			r.Messages, err = s.send(ctx, server, j, o.Notify)
		}
		if err != nil {
			e := &cli.Error{Code: cli.ExitCode(err), Err: fmt.Errorf("cannot restore %s: %w", Label(j.config.Name), err)}
			if r := refusal(err); r != nil && (r.ErrorCode == codeNoPeers || r.ErrorCode == codeNotClustered) {
				e.Hints = append(e.Hints, "restore with one replica on any server: add --replicas 1 --no-placement")
			}
			if len(done) > 0 {
				e.Hints = append(e.Hints, "continue with the remaining streams: add --skip-existing")
			}
			return done, e
		}
		done = append(done, r)
	}
	return done, nil
}

// Error codes of a stream that cannot be placed.
const codeNoPeers, codeNotClustered = 10005, 10074

func (s *Store) prepare(ctx context.Context, server source, o *RestoreOptions) ([]*job, error) {
	c, err := s.catalog(ctx)
	if err != nil {
		return nil, err
	}
	points, err := s.plan(ctx, c, o)
	if err != nil {
		return nil, err
	}
	if o.As != "" && len(points) > 1 {
		return nil, cli.Usagef("--as renames one bucket, but %d streams are selected: add --bucket NAME", len(points))
	}
	var jobs, mirrors []*job
	for _, p := range points {
		j := &job{point: p, config: *p.segment.configAt(p.cutoff)}
		if err := j.configure(o); err != nil {
			return nil, err
		}
		switch info, err := server.info(ctx, j.config.Name); {
		case isNotFound(err) && j.config.Mirror != nil:
			mirrors = append(mirrors, j)
		case isNotFound(err):
			jobs = append(jobs, j)
		case err != nil:
			return nil, err
		case info.Config.Restoring():
			return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("another restore of %s is in progress", Label(j.config.Name)),
				Hints: []string{"if that restore was interrupted, try again in 30 seconds or delete the stream"}}
		case o.SkipExisting:
			o.Notify(fmt.Sprintf("skipping %s, because it exists", Label(j.config.Name)))
		default:
			return nil, &cli.Error{Code: cli.ExitConflict, Err: fmt.Errorf("%s already exists, and a restore never overwrites", Label(j.config.Name)),
				Hints: []string{"restore one bucket under another name: --bucket NAME --as NEW", "or restore only what is missing: --skip-existing"}}
		}
	}
	latest := c.committed()[0]
	for _, j := range jobs {
		st, err := s.replay(ctx, j.point, false)
		if err != nil {
			return nil, err
		}
		if j.consumers, j.last, j.all = st.consumers, st.last, st.model == nil; !j.all {
			st.model.expire(j.asOf.UnixNano())
			j.revisions = st.model.revisions()
		}
		if err := j.bump(c, o.Bump); err != nil {
			return nil, err
		}
		if !o.To.IsZero() && !j.asOf.Equal(o.To) {
			o.Notify(fmt.Sprintf("warning: there are no increments of %s, so it is restored from its full copy of %s", Label(j.name), Timestamp(j.asOf)))
		}
		if o.To.IsZero() && o.Backup == "" && slices.Contains(latest.Missing, j.name) {
			o.Notify(fmt.Sprintf("warning: the latest checkpoint lacks %s, so it is restored as of %s", Label(j.name), Timestamp(j.asOf)))
		}
	}
	return append(jobs, mirrors...), nil
}

// bump advances the restored stream's last revision to the highest revision in any backup plus by. The gap avoids
// reusing revisions that were written after the backup, which clients may hold as fencing tokens.
func (j *job) bump(c *catalog, by uint64) error {
	if by == 0 {
		return nil
	}
	for _, h := range c.heads {
		j.last = max(j.last, h.Streams[j.name], h.Streams[j.config.Name])
	}
	if by >= revisionLimit || j.last+by+1 >= revisionLimit {
		return cli.Usagef("--bump-revision %d would move %s from revision %d to 2^53 or beyond: use a smaller value", by, Label(j.name), j.last)
	}
	j.last += by
	return nil
}

func (j *job) configure(o *RestoreOptions) error {
	c := &j.config
	if c.Replicas = cmp.Or(o.Replicas, c.Replicas); o.NoPlacement {
		c.Placement = nil
	}
	if o.As == "" {
		return nil
	}
	if !kv.ValidBucket(o.As) {
		return cli.Usagef("invalid --as %q: use letters, digits, - and _", o.As)
	}
	c.Name = o.As
	if _, ok := kv.BucketName(j.name); !ok {
		return nil
	}
	if c.Name = kv.StreamName(o.As); c.Name != j.name && c.Mirror == nil {
		// A bucket that is restored under a new name gets its own subjects. Drop the sources, republish and transform
		// settings, because they name the original bucket's subjects and the copy must not publish there.
		c.Subjects, c.Sources, c.Republish, c.SubjectTransform = []string{kv.Subject(o.As, ">")}, nil, nil, nil
	}
	return nil
}

// renamer returns the function that maps a subject of the backup to one of the restored stream.
func (j *job) renamer() func(string) string {
	from, ok := kv.BucketName(j.name)
	if !ok || j.name == j.config.Name {
		return func(subject string) string { return subject }
	}
	to, _ := kv.BucketName(j.config.Name)
	return func(subject string) string {
		if key, ok := kv.Key(from, subject); ok {
			return kv.Subject(to, key)
		}
		return subject
	}
}

// send uploads a stream to the server as one archive. If the archive is incomplete, the server deletes the partly
// restored stream.
func (s *Store) send(ctx context.Context, server source, j *job, notify func(string)) (sent uint64, err error) {
	var to struct {
		Subject string `json:"deliver_subject"`
	}
	state := &api.StreamState{LastSeq: j.last, Consumers: len(j.consumers)}
	if err := server.request(ctx, "STREAM.RESTORE."+j.config.Name, map[string]any{"config": &j.config, "state": state}, &to); err != nil {
		return 0, err
	}
	chunks := &chunkWriter{ctx: ctx, conn: server.Conn, subject: to.Subject}
	defer func() {
		if err != nil && refusal(err) == nil { // Ending the archive early makes the server clean up now.
			_, _ = server.Conn.Request(to.Subject, nil, server.Timeout)
		}
	}()
	out := bufio.NewWriterSize(chunks, chunkSize)
	w, err := archive.NewWriter(out, state, 0)
	if err != nil {
		return 0, err
	}
	rename := j.renamer()
	for _, c := range j.consumers {
		if err := w.Consumer(j.adapt(c, rename), 0); err != nil {
			return 0, err
		}
	}
	wanted, shown := j.revisions, time.Now()
	for _, f := range j.files() {
		if !j.all && (len(wanted) == 0 || wanted[0] > f.Last) {
			continue
		}
		err := s.readFile(ctx, f, j.name, &visitor{message: func(m *storage.Message) error {
			if !j.all {
				if len(wanted) == 0 || wanted[0] != m.Seq {
					return nil
				}
				wanted = wanted[1:]
			}
			if sent++; sent%1024 == 0 && time.Since(shown) > progressEvery {
				shown = time.Now()
				notify(fmt.Sprintf("%s: restored %s messages", j.config.Name, cli.Comma(sent)))
			}
			m.Subject = rename(m.Subject)
			return w.Message(m)
		}})
		if err != nil {
			return 0, err
		}
	}
	if err := cmp.Or(w.Close(), out.Flush()); err != nil {
		return 0, err
	}
	return sent, chunks.send(nil)
}

// adapt fits a consumer to the restored stream.
func (j *job) adapt(c *archive.Consumer, rename func(string) string) *archive.Consumer {
	config := &c.Config
	config.FilterSubject = rename(config.FilterSubject)
	for i, filter := range config.FilterSubjects {
		config.FilterSubjects[i] = rename(filter)
	}
	if j.config.Replicas != j.segment.configAt(j.cutoff).Replicas {
		config.Replicas = 0 // Inherit the stream's replica count.
	}
	if j.name != j.config.Name && config.DeliverSubject != "" {
		// Give the restored consumer a new deliver subject, so that subscribers of the original consumer do not receive
		// messages from the renamed copy.
		config.DeliverSubject = strings.Join([]string{nats.InboxPrefix + "restored", j.config.Name, config.Durable}, ".")
	}
	return c
}

// chunkWriter sends an archive to the server and waits for the acknowledgement of each chunk.
type chunkWriter struct {
	ctx     context.Context
	conn    *cli.Conn
	subject string
}

func (w *chunkWriter) Write(b []byte) (int, error) {
	for chunk := range slices.Chunk(b, int(min(chunkSize, max(w.conn.MaxPayload(), 1)))) {
		if err := w.send(chunk); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// send sends one chunk. An empty chunk ends the archive, and send then waits until the stream is ready.
func (w *chunkWriter) send(chunk []byte) error {
	wait := time.Minute
	if len(chunk) == 0 {
		wait = restoreWait
	}
	ctx, cancel := context.WithTimeout(w.ctx, wait)
	defer cancel()
	switch m, err := w.conn.RequestWithContext(ctx, w.subject, chunk); {
	case err != nil:
		return err
	case len(m.Data) > 0:
		return kvclient.DecodeReply(m.Data, new(struct{}))
	case len(chunk) == 0:
		return errors.New("the server did not confirm the restore")
	}
	return nil
}
