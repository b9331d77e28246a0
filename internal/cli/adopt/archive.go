package adopt

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	"github.com/cleatkv/cleat/internal/jetstream/backup"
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

// backupChunk is the size of the chunks of a backup, and backupWait is the timeout for one chunk.
const (
	backupChunk = 128 << 10
	backupWait  = time.Minute
)

// snapshot takes a backup of a stream and passes its contents to v.
func (s *Side) snapshot(ctx context.Context, name string, v visitor) error {
	inbox := s.Conn.NewInbox()
	sub, err := s.Conn.SubscribeSync(inbox)
	if err != nil {
		return err
	}
	defer func() { _ = sub.Unsubscribe() }()
	if err := errors.Join(sub.SetPendingLimits(-1, -1), s.Conn.FlushTimeout(s.Timeout)); err != nil {
		return err
	}
	ask := map[string]any{"deliver_subject": inbox, "chunk_size": backupChunk, "no_consumers": v.consumer == nil}
	if err := s.request(ctx, "STREAM.SNAPSHOT."+name, ask, nil); err != nil {
		return err
	}
	err = backup.Read(&kvclient.Download{Ctx: ctx, Sub: sub, Wait: backupWait, Noun: "backup"}, name, v)
	if errors.Is(err, errStopReading) {
		return nil
	}
	return err
}

// upload is an io.Writer that sends a backup archive to cleat. The server appends the archive's messages to its copy of
// the stream.
type upload struct {
	ctx  context.Context
	side *Side
	to   string
	buf  bytes.Buffer
}

func (s *Side) beginUpload(ctx context.Context, cfg config, state *api.StreamState, p api.RestorePart) (*upload, error) {
	var r api.StreamRestoreResponse
	ask := map[string]any{"config": cfg, "state": state, "cleat_part": p}
	if err := s.request(ctx, "STREAM.RESTORE."+cfg.name(), ask, &r); err != nil {
		return nil, err
	}
	if !r.Part {
		return nil, errors.New("the new server does not support incremental restore: --server must select a current version of cleat")
	}
	return &upload{ctx: ctx, side: s, to: r.DeliverSubject}, nil
}

func (p *upload) Write(b []byte) (int, error) {
	p.buf.Write(b)
	for p.buf.Len() >= backupChunk {
		if err := p.send(p.buf.Next(backupChunk)); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// Close sends the remaining data and waits until the server has applied the whole archive.
func (p *upload) Close() error {
	if p.buf.Len() > 0 {
		if err := p.send(p.buf.Bytes()); err != nil {
			return err
		}
	}
	return p.send(nil)
}

func (p *upload) send(b []byte) error {
	ctx, stop := context.WithTimeout(p.ctx, backupWait)
	defer stop()
	m, err := p.side.Conn.RequestWithContext(ctx, p.to, b)
	if err != nil {
		return fmt.Errorf("send a chunk of the copy: %w", err)
	}
	if len(m.Data) == 0 {
		return nil
	}
	return decode(m.Data, nil)
}
