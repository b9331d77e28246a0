package backup

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// send uploads a stream to the server as one archive. If the archive is incomplete, the server deletes the partly
// restored stream.
func (s *Store) send(ctx context.Context, server source, j *job, notify func(string)) (sent uint64, err error) {
	var to struct {
		Subject string `json:"deliver_subject"`
	}
	state := &api.StreamState{LastSeq: j.last, Consumers: len(j.consumers)}
	request := &api.StreamRestoreRequest{Config: j.config, State: *state, ReplaceEmpty: j.replaceEmpty}
	err = server.request(ctx, "STREAM.RESTORE."+j.config.Name, request, &to)
	if j.replaceEmpty && isError(err, api.ErrInvalidJSON) { // An older server can still restore under a free name.
		request.ReplaceEmpty = false
		err = server.request(ctx, "STREAM.RESTORE."+j.config.Name, request, &to)
	}
	if err != nil {
		return 0, err
	}
	err = server.API().Upload(ctx, to.Subject, func(out *bufio.Writer) (err error) {
		sent, err = s.writeArchive(ctx, out, state, j, notify)
		return err
	})
	return sent, err
}

// writeArchive writes the consumers and messages of a job, and returns the number of messages.
func (s *Store) writeArchive(ctx context.Context, out *bufio.Writer, state *api.StreamState, j *job, notify func(string)) (sent uint64, err error) {
	w, err := archive.NewLineageWriter(out, state, &j.lineage, 0)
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
	return sent, w.Close()
}
