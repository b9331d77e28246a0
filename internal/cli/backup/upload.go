package backup

import (
	"bufio"
	"cmp"
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/natskv"
	"github.com/cleatkv/cleat/internal/storage"
)

const restoreWait = 5 * time.Minute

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
	for _, c := range j.consumers {
		if err := w.Consumer(j.adaptConsumer(c), 0); err != nil {
			return 0, err
		}
	}
	wanted, shown := j.revisions, time.Now()
	for _, f := range j.files() {
		if !j.all && (len(wanted) == 0 || wanted[0] > f.Last || f.Messages == 0) {
			continue
		}
		err := s.readFile(ctx, f, j.name, &visitor{message: func(m *storage.Message) error {
			if time.Since(shown) > progressEvery {
				shown = time.Now()
				notify(fmt.Sprintf("%s: restored %s messages", j.config.Name, cli.Comma(sent)))
				// Skipping superseded revisions may take longer than the server waits for the next chunk.
				if err := cmp.Or(w.KeepAlive(), out.Flush()); err != nil {
					return err
				}
			}
			if !j.all {
				if len(wanted) == 0 || wanted[0] != m.Seq {
					return nil
				}
				wanted = wanted[1:]
			}
			sent++
			return w.Message(j.adaptMessage(m))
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
		return natskv.DecodeReply(m.Data, new(struct{}))
	case len(chunk) == 0:
		return errors.New("the server did not confirm the restore")
	}
	return nil
}
