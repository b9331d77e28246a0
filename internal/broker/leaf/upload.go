package leaf

import (
	"io"
	"time"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
	"github.com/cleatkv/cleat/internal/sys/spool"
	"github.com/cleatkv/cleat/internal/wire"
)

// isUpload reports whether an incomplete operation of need bytes must pass the server's bound for uploads. It waits
// until the bytes that have arrived fill half of the buffer, so that announcing a large payload reserves nothing.
func (c *conn) isUpload(need, arrived int) bool {
	inPayload := need > arrived+1 // The end of a line is awaited byte by byte.
	return inPayload && need > max(spool.LargeBytes, len(c.buf)) && arrived > len(c.buf)/2
}

// handleUpload receives and handles the operation of size bytes that begins with head.
func (c *conn) handleUpload(op *wire.LeafOp, head []byte, size int) error {
	c.pinger.waiting.Store(true)
	defer c.pinger.waiting.Store(false)
	p, err := c.svc.options().Broker.Uploads.Receive(&spool.Upload{
		Owner: c.client.UploadOwner(op.Subject), Head: head, From: uploadReader{c}, Size: size,
		Cancel: c.ctx.Done(), Abort: func() { c.close("Stale Connection") },
	})
	if err != nil {
		return err
	}
	defer p.Release()
	defer bufpool.Put(p.Bytes)
	switch n, _, err := c.nextOp(p.Bytes, op); {
	case err != nil:
		c.fail(err.Error(), err.Error())
		return err
	case n == 0:
		return io.EOF
	}
	return c.handle(op)
}

// Uploading implements broker.Client.Uploading for the waits that the server causes.
func (c *conn) Uploading(time.Duration) bool { return c.pinger.waiting.Load() }

// uploadReader reads the rest of an upload. The remote can be stale only while a read waits for it.
type uploadReader struct{ *conn }

func (r uploadReader) Read(p []byte) (int, error) {
	r.pinger.keepAlive()
	r.pinger.waiting.Store(false)
	defer r.pinger.waiting.Store(true)
	return r.read(p)
}
