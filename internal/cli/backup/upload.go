package backup

import (
	"bufio"
	"cmp"
	"context"
	"fmt"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/cli/kvclient"
	archive "github.com/cleatkv/cleat/internal/jetstream/backup"
	"github.com/cleatkv/cleat/internal/storage"
)

// measure sets the size of a job's messages. Under a new name it depends on their contents, so that takes another pass.
func (s *Store) measure(ctx context.Context, j *job, st *state) error {
	growth := 3 * max(len(j.to)-len(j.from), 0) // A message has the name in its subject, and at most twice in its metadata.
	j.bytes = st.bytes
	if limit := j.config.MaxBytes; limit <= 0 || len(j.from) == len(j.to) || st.bytes+st.messages*uint64(growth) <= uint64(limit) {
		return nil
	}
	j.bytes = 0
	return s.eachMessage(ctx, j, func(m *storage.Message, wanted bool) error {
		if wanted {
			j.bytes += j.adaptMessage(m).Size()
		}
		return nil
	})
}

var errOldServer = kvclient.OldServerError("a restore")

// send uploads a stream to the server as one archive. If the archive is incomplete, the server deletes the partly
// restored stream.
func (s *Store) send(ctx context.Context, server source, j *job, notify func(string)) (sent uint64, err error) {
	var to api.StreamRestoreResponse
	state := &api.StreamState{LastSeq: j.last, Bytes: j.bytes, Consumers: len(j.consumers)}
	request := &api.StreamRestoreRequest{Config: j.config, State: *state, ReplaceEmpty: j.replaceEmpty}
	err = server.request(ctx, "STREAM.RESTORE."+j.config.Name, request, &to)
	if err != nil {
		return 0, err
	}
	err = server.API().Upload(ctx, to.DeliverSubject, func(out *bufio.Writer) (err error) {
		// A server that does not report Applied would also ignore the deadlines, and drop messages at the size limit.
		info, err := server.info(ctx, j.config.Name)
		if err == nil && info.Applied == nil {
			return errOldServer
		}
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
	shown := time.Now()
	err = s.eachMessage(ctx, j, func(m *storage.Message, wanted bool) error {
		if time.Since(shown) > progressEvery {
			shown = time.Now()
			notify(fmt.Sprintf("%s: restored %s messages", j.config.Name, cli.Comma(sent)))
			// Skipping superseded revisions may take longer than the server waits for the next chunk.
			if err := cmp.Or(w.KeepAlive(), out.Flush()); err != nil {
				return err
			}
		}
		if !wanted {
			return nil
		}
		sent++
		return w.Message(j.adaptMessage(m))
	})
	if err != nil {
		return 0, err
	}
	return sent, w.Close()
}

// eachMessage reads the files that have messages of a job. wanted is false for the other messages in them.
func (s *Store) eachMessage(ctx context.Context, j *job, fn func(m *storage.Message, wanted bool) error) error {
	left := j.revisions
	for _, f := range j.files() {
		if !j.all && (len(left) == 0 || left[0] > f.Last || f.Messages == 0) {
			continue
		}
		err := s.readFile(ctx, f, j.name, &visitor{message: func(m *storage.Message) error {
			listed := len(left) > 0 && left[0] == m.Seq
			if listed {
				left = left[1:]
			}
			return fn(m, listed || j.all)
		}})
		if err != nil {
			return err
		}
	}
	return nil
}
