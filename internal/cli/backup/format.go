package backup

import (
	"bytes"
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
)

const (
	formatVersion = 1
	headName      = "backup.json"
	recordMax     = 256 << 20 // bytes of a head or a manifest
	gapsKept      = 100       // gaps listed in a head; the manifests list all of them
)

var idPattern = regexp.MustCompile(`^\d{8}T\d{6}\.\d{3}Z-[a-z2-7]{6}$`)

func newID(now time.Time) string {
	return now.UTC().Format("20060102T150405.000Z-") + strings.ToLower(rand.Text()[:6])
}

func manifestName(id string, index int) string { return fmt.Sprintf("%s/manifest-%08d", id, index) }

// head is the commit record of a backup. Started is from the backup client's clock, and all other times are from the
// servers' clocks.
type head struct {
	ID         string    `json:"id"`
	Started    time.Time `json:"started"`
	Follow     bool      `json:"follow,omitempty"`
	Selection  []string  `json:"selection,omitempty"` // the names given to create; empty for the whole account
	Recipients []string  `json:"recipients,omitempty"`
	Parent     *parent   `json:"parent,omitempty"`

	Manifests int               `json:"manifests"`
	From      time.Time         `json:"from,omitzero"`     // when the chain's first full copy ended
	To        time.Time         `json:"to,omitzero"`       // the latest checkpoint
	Complete  time.Time         `json:"complete,omitzero"` // the latest checkpoint that reached every stream
	Missing   []string          `json:"missing,omitempty"` // the streams that the latest checkpoint did not reach
	Streams   map[string]uint64 `json:"streams"`           // the highest revision of every stream in the chain
	Bytes     int64             `json:"bytes"`             // of this backup's data files
	GapCount  int               `json:"gap_count,omitempty"`
	Gaps      []Gap             `json:"gaps,omitempty"`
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
	Streams []update  `json:"streams,omitempty"`
	Missing []string  `json:"missing,omitempty"`
	Deleted []string  `json:"deleted,omitempty"`
	Gaps    []Gap     `json:"gaps,omitempty"`
}

// update is what a checkpoint adds to one stream.
type update struct {
	Name    string `json:"name"`
	Base    *base  `json:"base,omitempty"`
	Changes *file  `json:"changes,omitempty"`

	Config *api.StreamConfig `json:"config,omitempty"` // set if it changed but the backup stays incremental; see continues
}

// base is the starting state of a stream in a backup, to which later incremental files are applied.
type base struct {
	Config  api.StreamConfig `json:"config"`
	Created time.Time        `json:"created"`
	Time    time.Time        `json:"time"`
	Full    *file            `json:"full,omitempty"` // nil for a mirror, and for a stream that is followed from its creation
}

// file describes a data file with revisions in (After, Last]. An incremental file holds every revision in that range. A
// full copy lacks the revisions that the stream had already removed.
type file struct {
	Name      string    `json:"name"`
	Size      int64     `json:"size"`
	SHA256    string    `json:"sha256"`
	Encrypted bool      `json:"encrypted,omitempty"`
	Messages  uint64    `json:"messages"`
	After     uint64    `json:"after"`
	Last      uint64    `json:"last"`
	FirstTime time.Time `json:"first_time,omitzero"`
}

// DamageError reports a file that is missing, truncated or altered.
type DamageError struct {
	File    string `json:"file"`
	Problem string `json:"problem"`
}

func (e *DamageError) Error() string { return e.File + ": " + e.Problem }

func damaged(name, format string, args ...any) error {
	return &DamageError{name, fmt.Sprintf(format, args...)}
}

func asDamage(err error) *DamageError {
	d, _ := errors.AsType[*DamageError](err)
	return d
}

// seal wraps a record in its version and checksum.
func seal(record []byte) []byte {
	return fmt.Appendf(nil, `{"format":%d,"sha256":"%x","record":%s}`+"\n", formatVersion, sha256.Sum256(record), record)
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
	if _, err := u.Write(seal(b)); err != nil {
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

func readRecord(ctx context.Context, t Target, name string, into any) error {
	r, err := openFile(ctx, t, name)
	if err != nil {
		return err
	}
	defer r.Close()
	b, err := io.ReadAll(io.LimitReader(r, recordMax))
	if err != nil {
		return fmt.Errorf("read %s: %w", name, err)
	}
	var sealed struct {
		Format int             `json:"format"`
		Record json.RawMessage `json:"record"`
	}
	switch err := json.Unmarshal(b, &sealed); {
	case err != nil:
		return damaged(name, "truncated or altered: %v", err)
	case sealed.Format > formatVersion:
		return damaged(name, "has format %d, but this version of cleat reads only format %d", sealed.Format, formatVersion)
	case !bytes.Equal(b, seal(sealed.Record)):
		return damaged(name, "altered: checksum mismatch")
	}
	if err := json.Unmarshal(sealed.Record, into); err != nil {
		return damaged(name, "invalid: %v", err)
	}
	return nil
}
