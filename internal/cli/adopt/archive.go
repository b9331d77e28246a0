package adopt

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/storage"
)

// visitor adapts two functions to the backup reader.
type visitor struct {
	message  func(*storage.Message) error
	consumer func(*backup.Consumer) error
}

func (v visitor) Message(m *storage.Message) error { return v.message(m) }
func (v visitor) Removed(uint64) error             { return nil } // prune finds the gaps.

func (v visitor) Consumer(c *backup.Consumer) error {
	if v.consumer == nil {
		return nil
	}
	return v.consumer(c)
}

// errStopReading stops reading a backup early, without an error.
var errStopReading = errors.New("stopped reading the backup, because the rest is not needed")

// backupWait is the timeout for one chunk of a backup.
const backupWait = time.Minute

// snapshot takes a backup of a stream and passes its contents to v.
func (s *Side) snapshot(ctx context.Context, name string, v visitor) error {
	archive, err := s.API.Download(ctx, name, natskv.DownloadOptions{NoConsumers: v.consumer == nil, Wait: backupWait}, nil)
	if err != nil {
		return fmt.Errorf("STREAM.SNAPSHOT.%s: %w", name, terse(err))
	}
	defer archive.Close()
	err = backup.Read(archive, name, v)
	if errors.Is(err, errStopReading) {
		return nil
	}
	return err
}

// upload sends the archive that fill writes to cleat, which appends its messages to its copy of the stream.
func (s *Side) upload(ctx context.Context, cfg config, state *api.StreamState, p api.RestorePart, fill func(*backup.Writer) error) error {
	var r api.StreamRestoreResponse
	ask := map[string]any{"config": cfg, "state": state, "cleat_part": p}
	if err := s.request(ctx, "STREAM.RESTORE."+cfg.name(), ask, &r); err != nil {
		return err
	}
	if !r.Part {
		return errors.New("the new server does not support incremental restore: --server must select a current version of cleat")
	}
	return terse(s.API.Upload(ctx, r.DeliverSubject, func(out *bufio.Writer) error {
		w, err := backup.NewWriter(out, state, state.LastTime.UnixNano())
		if err != nil {
			return err
		}
		if err := fill(w); err != nil {
			return err
		}
		return w.Close()
	}))
}
