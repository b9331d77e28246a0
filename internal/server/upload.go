package server

import (
	"io"
	"time"

	"github.com/cleatkv/cleat/internal/sys/spool"
	"github.com/cleatkv/cleat/internal/wire"
)

// upload is an operation that does not fit the connection's own buffer. The reader goroutine owns it.
type upload struct {
	owner   string
	size    int // 0 unless the operation is yet to be received
	payload spool.Payload
}

// noteUpload begins an upload if an incomplete operation of need bytes must pass the server's bound. It waits until the
// bytes that have arrived fill half of the buffer, so that announcing a large payload reserves nothing. The HTTP API has
// reserved memory for what it relays.
func (c *conn) noteUpload(op *wire.Op, need, arrived int) {
	inPayload := need > arrived+1 // The end of a line is awaited byte by byte.
	outgrown := need > max(spool.LargeBytes, len(c.in.buf)) && arrived > len(c.in.buf)/2
	if inPayload && outgrown && !c.relayed {
		c.upload.owner, c.upload.size = c.client.UploadOwner(op.Subject), need
	}
}

// receiveUpload replaces the input by the complete operation.
func (c *conn) receiveUpload() error {
	u := &c.upload
	c.inTurn.Store(true)
	c.uploading.Store(true)
	p, err := c.srv.broker.Uploads.Receive(&spool.Upload{
		Owner: u.owner, Head: c.in.buf[:c.in.n], From: uploadReader{c}, Size: u.size,
		Cancel: c.drained, Abort: func() { c.fail(errStale, StaleConnection) },
	})
	if err == nil && len(p.Bytes) < u.size {
		p.Release()
		err = io.EOF
	}
	if spool.OfDisk(err) {
		c.srv.log().Error("Failed to buffer a large message on disk", append(c.who(), "error", err)...)
	}
	if err != nil {
		return err
	}
	c.in.release()
	c.in.buf, c.in.n = p.Bytes, len(p.Bytes)
	*u = upload{payload: p}
	return nil
}

// endUpload runs once the input is processed.
func (c *conn) endUpload() {
	if c.upload.payload.Bytes != nil {
		c.upload.payload.Release()
		c.uploading.Store(false)
	}
}

// Uploading implements broker.Client.Uploading.
func (c *conn) Uploading(within time.Duration) bool {
	recent := time.Since(c.start)-time.Duration(c.stats.last.Load()) < within
	return c.uploading.Load() && !c.ending.Load() && (recent || c.inTurn.Load())
}

// uploadReader reads the rest of an upload. The client can be stale only while a read waits for it.
type uploadReader struct{ *conn }

func (r uploadReader) Read(p []byte) (int, error) {
	r.account()
	r.inTurn.Store(false)
	defer r.inTurn.Store(true)
	return r.sock.source.readThrough(r.sock.tls.Load(), p)
}
