package httpapi

import (
	"bytes"
	"io"
	"net"
	"net/http"
	"time"

	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/sys/spool"
)

// A request's body counts in the server's share for uploads, and the large values of its response in that for output,
// until the request ends.
const (
	// ReplyCopies is how many times a reply is in memory while its response is sent: as received, and decoded.
	ReplyCopies = 2

	// bodyCopies is the same for a body: as received, decoded, in the client library, and in the server.
	bodyCopies = 4
)

// Conn is a result of Handler.Dial whose memory the server counts.
type Conn struct {
	net.Conn
	Memory interface {
		// Relayed reports that a value of n bytes has left memory before the end of the connection.
		Relayed(n int)
		// UploadOwner returns the spool.Upload.Owner of a message to a subject.
		UploadOwner(subject []byte) string
	}
	Parker Parker
}

// counted returns the request's connection, or nil if the server does not count its memory.
func (c *call) counted() *Conn {
	conn, _ := c.js.Conn().Opts.InProcessServer.(*pipe).Conn.(*Conn)
	return conn
}

// receive reads a body of at most limit bytes. The payload of a large one must be released when the request ends.
func (c *call) receive(limit int64) ([]byte, error) {
	if c.r.ContentLength > limit {
		return nil, &http.MaxBytesError{Limit: limit}
	}
	body := &pieceReader{body: http.MaxBytesReader(c.w, c.r.Body, limit), w: c.w}
	conn, size, first := c.counted(), limit+1, int64(spool.LargeBytes) // One more byte reveals the end or the excess.
	if conn == nil {
		return io.ReadAll(body)
	}
	if c.r.ContentLength > first {
		size, first = c.r.ContentLength, first/4 // Announcing a large body must reserve nothing.
	}
	var head bytes.Buffer
	if n, err := head.ReadFrom(io.LimitReader(body, first+1)); err != nil || n <= first {
		return head.Bytes(), err
	}
	body.bytes = pieceBytes // The wait for memory does not count against the client.
	var err error
	c.upload, err = c.h.Uploads.Receive(&spool.Upload{
		Owner: conn.Memory.UploadOwner([]byte(kv.Subject(c.bucket.Name, ""))), Head: head.Bytes(), From: body, Size: int(size),
		Copies: bodyCopies, Cancel: c.ctx.Done(),
		Abort: func() { _ = http.NewResponseController(c.w).SetReadDeadline(time.Now()) }, // If this fails, so does the read.
	})
	return c.upload.Bytes, err
}
