package backup

import (
	"bytes"
	"cmp"
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"regexp"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
)

const (
	formatBase     = 1
	formatRemovals = 2 // a manifest with removals, which a reader of format 1 would silently ignore

	headName  = "backup.json"
	recordMax = 256 << 20 // bytes of a head or a manifest
	gapsKept  = 100       // gaps listed in a head; the manifests list all of them
)

var (
	idPattern   = regexp.MustCompile(`^\d{8}T\d{6}\.\d{3}Z-[a-z2-7]{6}$`)
	filePattern = regexp.MustCompile(`^(backup\.json|(manifest|full|changes)-\d{8,})$`)
)

func newID(now time.Time) string {
	return now.UTC().Format("20060102T150405.000Z-") + strings.ToLower(rand.Text()[:6])
}

func manifestName(id string, index int) string { return fmt.Sprintf("%s/manifest-%08d", id, index) }

// head is the commit record of a backup. Started is from the backup client's clock, and all other times are the
// cluster's log time.
type head struct {
	ID         string    `json:"id"`
	Started    time.Time `json:"started"`
	Follow     bool      `json:"follow,omitempty"`
	Selection  []string  `json:"selection,omitempty"` // the names given to create; empty for the whole account
	Recipients []string  `json:"recipients,omitempty"`
	Parent     *parent   `json:"parent,omitempty"`

	Owner  Owner  `json:"owner,omitzero"`   // zero if the server or the writer was too old to record it
	Adopts string `json:"adopts,omitempty"` // backups without an owner, up to this ID, belong to Owner too

	Writer  string `json:"writer,omitempty"`  // random; identifies a follower process
	Locked  bool   `json:"locked,omitempty"`  // the follower held the lock
	Problem string `json:"problem,omitempty"` // the follower found this damage and started a new chain

	Manifests int               `json:"manifests"`
	From      time.Time         `json:"from,omitzero"`     // when the chain's first full copy ended
	To        time.Time         `json:"to,omitzero"`       // the latest checkpoint
	Idle      time.Time         `json:"idle,omitzero"`     // nothing changed from the last manifest up to this time
	Complete  time.Time         `json:"complete,omitzero"` // the latest checkpoint that reached every stream
	Missing   []string          `json:"missing,omitempty"` // the streams that the latest checkpoint did not reach
	Streams   map[string]uint64 `json:"streams"`           // the highest revision of every stream in the chain
	Bytes     int64             `json:"bytes"`             // of this backup's data files
	GapCount  int               `json:"gap_count,omitempty"`
	Gaps      []Gap             `json:"gaps,omitempty"`
	Histories historyEnds       `json:"histories,omitempty"` // of the whole chain; absent up to 0.4

	Purges map[string][]time.Time `json:"purges,omitempty"` // by bucket stream, the moments before its latest stream purges
}

// parent identifies the earlier backup that this backup continues, and how many of its manifests are included. The
// count is needed because the process that wrote the earlier backup may have appended more after it lost the lock.
type parent struct {
	ID        string `json:"id"`
	Manifests int    `json:"manifests"`
}

// Gap is a time interval, excluding its endpoints, to which a stream cannot be restored.
type Gap struct {
	Stream string    `json:"stream,omitempty"` // empty: all streams
	From   time.Time `json:"from"`
	To     time.Time `json:"to"`
	Reason string    `json:"reason"`
}

// manifest records one checkpoint of a backup. A stream that it does not list had no changes up to Time.
type manifest struct {
	Backup  string    `json:"backup"`
	Index   int       `json:"index"`
	Time    time.Time `json:"time"`
	Idle    time.Time `json:"idle,omitzero"` // nothing changed from the previous manifest up to this time
	Streams []update  `json:"streams,omitempty"`
	Missing []string  `json:"missing,omitempty"`
	Deleted []string  `json:"deleted,omitempty"`
	Gaps    []Gap     `json:"gaps,omitempty"`
}

func (m *manifest) format() int {
	for _, u := range m.Streams {
		if f := u.Changes; f != nil && len(f.Removals)+len(f.Erased) > 0 {
			return formatRemovals
		}
	}
	return formatBase
}

// update is what a checkpoint adds to one stream.
type update struct {
	Name    string `json:"name"`
	Base    *base  `json:"base,omitempty"`
	Changes *file  `json:"changes,omitempty"`

	Config *api.StreamConfig `json:"config,omitempty"` // set if it changed but the backup stays incremental; see continues

	// Until is set if the update ends a segment, which then has every change up to this time. The next update of the
	// manifest has the stream's new base.
	Until time.Time `json:"until,omitzero"`

	// Verified is set with a new base if the previous segment turned out to lack messages. That segment then ends at this
	// time, although it has later files.
	Verified time.Time `json:"verified,omitzero"`
}

// base is the starting state of a stream in a backup, to which later incremental files are applied.
type base struct {
	Config  api.StreamConfig `json:"config"`
	Created time.Time        `json:"created"`
	History *api.History     `json:"history,omitempty"` // nil if the server reported none
	Time    time.Time        `json:"time"`
	Full    *file            `json:"full,omitempty"` // nil for a mirror, and for a stream that is followed from its creation
}

// file describes a data file with revisions in (After, Last]. An incremental file holds every revision in that range
// that is not listed as erased. A full copy lacks the revisions that the stream had already removed.
type file struct {
	Name      string    `json:"name"`
	Size      int64     `json:"size"`
	SHA256    string    `json:"sha256"`
	Encrypted bool      `json:"encrypted,omitempty"`
	Messages  uint64    `json:"messages"`
	After     uint64    `json:"after"`
	Last      uint64    `json:"last"`
	FirstTime time.Time `json:"first_time,omitzero"` // of the first message or removal

	Removals []api.Removal   `json:"removals,omitempty"`
	Erased   []erased        `json:"erased,omitempty"`
	Sources  sourcePositions `json:"sources,omitempty"` // as of Last
	policy

	omitted func(seq uint64) bool // only in a single-stream backup, whose archive may hold removed messages
}

// policy holds the removal rules that a stream's configuration does not show. They can change with an upgrade of the
// servers, so each data file records them.
type policy struct {
	KeyEndFrom    uint64            `json:"key_end_from,omitempty"`    // see api.StreamInfo
	SourceKeyEnds map[string]uint64 `json:"source_key_ends,omitempty"` // see api.Lineage
	Allowance     bool              `json:"allowance,omitempty"`       // the stream may exceed its size limit, and reports its evictions
}

// update takes over what a stream's info reports.
func (p *policy) update(info *api.StreamInfo) {
	p.KeyEndFrom, p.Allowance = cmp.Or(info.KeyEndFrom, p.KeyEndFrom), info.Allowance != nil
	if a := info.Applied; a != nil && a.SourceKeyEnds != nil {
		p.SourceKeyEnds = a.SourceKeyEnds
	}
}

// policyOf returns the rules for the messages of a full copy.
func policyOf(l *api.Lineage) policy {
	return policy{KeyEndFrom: l.KeyEndFrom, SourceKeyEnds: l.SourceKeyEnds}
}

// erased lists revisions that were purged before the backup received them.
type erased struct {
	Seqs api.SeqSpan `json:"seqs"`
	// Until is when the revisions were removed, in Unix nanoseconds. It is 0 in a bucket. There, the data file has an
	// empty message in place of each value, because the value superseded an earlier revision.
	Until int64 `json:"until,omitempty"`
}

// stored is a file that a chain needs.
type stored struct {
	name string
	size int64 // 0: not recorded
}

// files returns the manifest's own file and the data files that it lists.
func (m *manifest) files() []stored {
	all := []stored{{name: manifestName(m.Backup, m.Index)}}
	for _, u := range m.Streams {
		for _, f := range u.files() {
			all = append(all, stored{f.Name, f.Size})
		}
	}
	return all
}

func (u *update) files() (all []*file) {
	if u.Base != nil && u.Base.Full != nil {
		all = append(all, u.Base.Full)
	}
	if u.Changes != nil {
		all = append(all, u.Changes)
	}
	return all
}

// isOurs reports whether a file in a backup's directory belongs to the backup.
func isOurs(e dirEntry) bool { return !e.dir && filePattern.MatchString(e.name) }

// DamageError reports a file that is missing, truncated or altered.
type DamageError struct {
	File    string `json:"file"`
	Problem string `json:"problem"`

	denied bool // this user may not read the file, which may well be intact
}

// status returns the status of a backup that needs the file.
func (e *DamageError) status() string {
	if e.denied {
		return StatusUnreadable
	}
	return StatusDamaged
}

// errDenied explains an outcome that a lack of permission has caused.
func errDenied(outcome string, d *DamageError) error {
	return &cli.Error{Code: cli.ExitGeneral, Err: fmt.Errorf("%s, because this user may not read a backup: %w", outcome, d),
		Hints: []string{"run the command as the owner of the files, or as a member of their group"}}
}

func (e *DamageError) Error() string { return e.File + ": " + e.Problem }

func damaged(name, format string, args ...any) error {
	return &DamageError{File: name, Problem: fmt.Sprintf(format, args...)}
}

func asDamage(err error) *DamageError {
	d, _ := errors.AsType[*DamageError](err)
	return d
}

// seal wraps a record in its version and checksum.
func seal(format int, record []byte) []byte {
	return fmt.Appendf(nil, `{"format":%d,"sha256":"%x","record":%s}`+"\n", format, sha256.Sum256(record), record)
}

func writeRecord(ctx context.Context, t Target, name string, record any) error {
	b, err := json.Marshal(record)
	if err != nil {
		return err
	}
	u, err := t.create(name)
	if err != nil {
		return err
	}
	defer u.discard()
	format := formatBase
	if m, ok := record.(*manifest); ok {
		format = m.format()
	}
	if _, err := u.Write(seal(format, b)); err != nil {
		return err
	}
	return u.commit(ctx)
}

func openFile(ctx context.Context, t Target, name string) (io.ReadCloser, error) {
	r, err := t.open(ctx, name)
	if errors.Is(err, fs.ErrNotExist) {
		return nil, damaged(name, "missing")
	}
	return r, err
}

// readSmall returns the content of a file that is at most recordMax bytes long.
func readSmall(ctx context.Context, t Target, name string) (b []byte, err error) {
	err = retryRead(ctx, func() error {
		r, err := openFile(ctx, t, name)
		if err != nil {
			return err
		}
		defer r.Close()
		if b, err = io.ReadAll(io.LimitReader(r, recordMax)); err != nil {
			return fmt.Errorf("read %s: %w", name, err)
		}
		return nil
	})
	return b, err
}

func readRecord(ctx context.Context, t Target, name string, into any) error {
	b, err := readSmall(ctx, t, name)
	if err != nil {
		return err
	}
	var sealed struct {
		Format int             `json:"format"`
		Record json.RawMessage `json:"record"`
	}
	switch err := json.Unmarshal(b, &sealed); {
	case err != nil:
		return damaged(name, "truncated or altered: %v", err)
	case sealed.Format > formatRemovals:
		return damaged(name, "has format %d, but this version of cleat reads only formats up to %d", sealed.Format, formatRemovals)
	case sealed.Format < formatBase, !bytes.Equal(b, seal(sealed.Format, sealed.Record)):
		return damaged(name, "altered: checksum mismatch")
	}
	if err := json.Unmarshal(sealed.Record, into); err != nil {
		return damaged(name, "invalid: %v", err)
	}
	return nil
}
