package peer

import (
	"encoding/binary"
	"io"
	"net"
	"time"
)

// responder reads an accepted connection and writes its pongs. Any bytes that arrive prove the connection alive, however
// long a frame or a ping takes: they extend the read deadline, and the sender gets a pong without having asked.
type responder struct {
	conn   net.Conn
	from   io.Reader // conn, after the bytes that were read with the handshake
	origin time.Time // of the clock that pongs report
	ponged time.Time
	buf    []byte
}

func (r *responder) Read(p []byte) (int, error) {
	now := time.Now()
	if now.Sub(r.ponged) > 2*pingEvery {
		if err := r.pong(nil); err != nil {
			return 0, err
		}
	}
	r.conn.SetReadDeadline(now.Add(silenceMax))
	return r.from.Read(p)
}

// pong answers a ping with the given payload; see probe.
func (r *responder) pong(ping []byte) error {
	r.ponged = time.Now()
	r.buf = appendFrame(r.buf[:0], kindPong, func(b []byte) []byte {
		if len(ping) != probeBytes {
			return b
		}
		return binary.LittleEndian.AppendUint64(append(b, ping...), uint64(r.ponged.Sub(r.origin)))
	})
	r.conn.SetWriteDeadline(r.ponged.Add(silenceMax))
	_, err := r.conn.Write(r.buf)
	return err
}
