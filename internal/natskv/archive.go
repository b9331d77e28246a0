package natskv

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"slices"
	"time"

	"github.com/nats-io/nats.go"
)

const (
	chunkBytesMax = 128 << 10

	// uploadWait is how long the server may take to store a chunk, and finishWait to make the restored stream ready.
	uploadWait = time.Minute
	finishWait = 5 * time.Minute
)

// DownloadOptions adjust a STREAM.SNAPSHOT request.
type DownloadOptions struct {
	NoConsumers bool          `json:"no_consumers,omitempty"`
	WindowBytes int           `json:"window_size,omitempty"` // sent but not acknowledged
	Wait        time.Duration `json:"-"`                     // for one chunk, if that is longer than the API's timeout
}

// Download reads the archive of a stream, and acknowledges each chunk.
type Download struct {
	ctx  context.Context
	conn *Conn
	sub  *nats.Subscription
	wait time.Duration

	size  int64
	chunk []byte
	err   error
}

// Download starts a consistent copy of a stream, and decodes its configuration and state into reply. ctx applies to the
// whole download. The caller must close it.
func (a API) Download(ctx context.Context, stream string, o DownloadOptions, reply any) (*Download, error) {
	sub, err := a.conn.SubscribeSync(a.conn.NewInbox())
	if err != nil {
		return nil, err
	}
	_ = sub.SetPendingLimits(-1, -1) // The window bounds the backlog. On a closed connection, the request fails too.
	d := &Download{ctx: ctx, conn: a.conn, sub: sub, wait: max(o.Wait, a.Timeout())}
	request := struct {
		DownloadOptions
		Subject string `json:"deliver_subject"`
		Chunk   int    `json:"chunk_size"`
	}{o, sub.Subject, chunkBytesMax}
	if err := a.Request(ctx, "STREAM.SNAPSHOT."+stream, request, reply); err != nil {
		d.Close()
		return nil, err
	}
	return d, nil
}

// Close ends the download.
func (d *Download) Close() { _ = d.sub.Unsubscribe() } // It fails only on a closed connection.

func (d *Download) Read(b []byte) (int, error) {
	if len(d.chunk) == 0 && d.err == nil {
		d.chunk, d.err = d.next()
	}
	if d.err != nil {
		return 0, d.err
	}
	n := copy(b, d.chunk)
	d.chunk, d.size = d.chunk[n:], d.size+int64(n)
	return n, nil
}

func (d *Download) next() ([]byte, error) {
	ctx, cancel := d.conn.Patient(d.ctx, d.wait)
	defer cancel()
	m, err := d.sub.NextMsgWithContext(ctx)
	if err != nil {
		return nil, fmt.Errorf("the backup ended after %d bytes: %w", d.size, OfRead(err))
	}
	switch status := m.Header.Get("Status"); {
	case len(m.Data) > 0 && m.Reply != "":
		return m.Data, m.Respond(nil)
	case len(m.Data) > 0:
		return m.Data, nil
	case status != "" && status != "204":
		return nil, fmt.Errorf("the server aborted the backup: %s %s", status, m.Header.Get("Description"))
	}
	return nil, io.EOF
}

// Upload sends the archive that fill writes to the subject from a STREAM.RESTORE reply, and waits until the stream is
// ready. After a failure it ends the archive early, so that the server cleans up at once.
func (a API) Upload(ctx context.Context, subject string, fill func(*bufio.Writer) error) error {
	u := &upload{ctx: ctx, conn: a.conn, subject: subject}
	out := bufio.NewWriterSize(u, chunkBytesMax)
	err := fill(out)
	if err == nil {
		err = out.Flush()
	}
	if err == nil {
		return u.send(nil, finishWait)
	}
	if a.conn.IsConnected() {
		u.ctx = context.WithoutCancel(ctx)
		_ = u.send(nil, a.Timeout()) // If this fails, the server gives up after its own timeout.
	}
	return err
}

// upload sends chunks, and waits for the acknowledgement of each.
type upload struct {
	ctx     context.Context
	conn    *Conn
	subject string
	ended   bool // the server has sent its final reply
}

func (u *upload) Write(b []byte) (int, error) {
	for chunk := range slices.Chunk(b, int(min(chunkBytesMax, max(u.conn.MaxPayload(), 1)))) {
		if err := u.send(chunk, uploadWait); err != nil {
			return 0, err
		}
	}
	return len(b), nil
}

// send sends one chunk. An empty chunk ends the archive.
func (u *upload) send(chunk []byte, wait time.Duration) error {
	if u.ended {
		return nil
	}
	ctx, cancel := context.WithTimeout(u.ctx, wait)
	defer cancel()
	switch m, err := u.conn.RequestWithContext(ctx, u.subject, chunk); {
	case err != nil:
		return err
	case len(m.Data) > 0:
		u.ended = true
		return DecodeReply(m.Data, nil)
	case len(chunk) == 0:
		return errors.New("the server did not confirm the restore")
	}
	return nil
}
