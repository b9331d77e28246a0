package httpapi

import (
	"io"
	"net/http"
	"time"
)

// A body must move pieceBytes within each pieceTimeout. So a transfer over a slow link finishes, but a client that stalls
// cannot block its handler.
const (
	pieceBytes   = 64 << 10
	pieceTimeout = 30 * time.Second
)

// limitWrite sets the deadline for the next piece of a response.
func limitWrite(w http.ResponseWriter) {
	_ = http.NewResponseController(w).SetWriteDeadline(time.Now().Add(pieceTimeout)) // If this fails, so does the write.
}

// pieceWriter gives each piece of a response its own deadline.
type pieceWriter struct{ w http.ResponseWriter }

func (p pieceWriter) Write(data []byte) (written int, err error) {
	for more := true; more; more = err == nil && written < len(data) {
		limitWrite(p.w)
		var n int
		n, err = p.w.Write(data[written:min(written+pieceBytes, len(data))])
		written += n
	}
	return written, err
}

// pieceReader renews the deadline of a request's body after each piece.
type pieceReader struct {
	body  io.Reader
	w     http.ResponseWriter
	bytes int // since the last renewal
	ended bool
}

func (p *pieceReader) Read(data []byte) (int, error) {
	if p.bytes >= pieceBytes && !p.ended { // After the end of the body, a deadline would cancel the request.
		p.bytes = 0
		_ = http.NewResponseController(p.w).SetReadDeadline(time.Now().Add(pieceTimeout)) // If this fails, so does the read.
	}
	n, err := p.body.Read(data)
	p.bytes, p.ended = p.bytes+n, err != nil
	return n, err
}
