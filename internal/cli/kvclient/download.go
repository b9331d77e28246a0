package kvclient

import (
	"context"
	"fmt"
	"io"
	"time"

	"github.com/nats-io/nats.go"
)

// Download reads the archive that a server sends to Sub after a STREAM.SNAPSHOT request, and acknowledges each chunk.
type Download struct {
	Ctx  context.Context
	Sub  *nats.Subscription
	Wait time.Duration // for one chunk
	Noun string        // what errors call the archive

	chunk []byte
	err   error
}

// stall is the reason why the next chunk did not arrive.
type stall struct{ error }

func (s stall) Unwrap() error { return s.error }

func (d *Download) Read(b []byte) (int, error) {
	if len(d.chunk) == 0 && d.err == nil {
		d.chunk, d.err = d.next()
	}
	if d.err != nil {
		return 0, d.err
	}
	n := copy(b, d.chunk)
	d.chunk = d.chunk[n:]
	return n, nil
}

func (d *Download) next() ([]byte, error) {
	ctx, cancel := context.WithTimeout(d.Ctx, d.Wait)
	defer cancel()
	m, err := d.Sub.NextMsgWithContext(ctx)
	if err != nil {
		return nil, fmt.Errorf("the %s stalled: %w", d.Noun, stall{err})
	}
	switch status := m.Header.Get("Status"); {
	case len(m.Data) > 0 && m.Reply != "":
		return m.Data, m.Respond(nil)
	case len(m.Data) > 0:
		return m.Data, nil
	case status != "" && status != "204":
		return nil, fmt.Errorf("the server aborted the %s: %s %s", d.Noun, status, m.Header.Get("Description"))
	}
	return nil, io.EOF
}
