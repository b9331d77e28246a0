package peer

import (
	"bufio"
	"encoding/binary"
	"errors"
	"fmt"
	"hash/crc32"
	"io"

	"github.com/cleatkv/cleat/internal/sys/bufpool"
	"github.com/cleatkv/cleat/internal/sys/durable"
)

// A frame is the unit on a connection between servers:
//
//	| length 4 | crc32c 4 | kind 1 | payload length-1 |
//
// length counts kind and payload, and the checksum covers them. TCP's own checksum is too weak to
// be counted: a damaged frame ends the connection, and nothing of it is used.
const (
	frameHeader   = 8
	frameBytesMax = 80 << 20 // the largest payload a client may send, with room for what we add
)

var errFrame = errors.New("peer: damaged frame")

// appendFrame encodes one frame. build appends the payload.
func appendFrame(dst []byte, kind Kind, build func([]byte) []byte) []byte {
	start := len(dst)
	dst = append(dst, make([]byte, frameHeader)...)
	dst = append(dst, byte(kind))
	dst = build(dst)
	body := dst[start+frameHeader:]
	binary.LittleEndian.PutUint32(dst[start:], uint32(len(body)))
	binary.LittleEndian.PutUint32(dst[start+4:], durable.Sum(body))
	return dst
}

// readFrame reads one frame up to a size limit. The caller owns the payload, and may recycle it with bufpool.Put.
func readFrame(r *bufio.Reader, most uint32) (Kind, []byte, error) {
	h, err := r.Peek(frameHeader)
	if err != nil {
		return 0, nil, err
	}
	n, sum := binary.LittleEndian.Uint32(h), binary.LittleEndian.Uint32(h[4:])
	_, _ = r.Discard(frameHeader) // They are in the buffer.
	if n == 0 || n > most {
		return 0, nil, fmt.Errorf("%w: length %d", errFrame, n)
	}
	h, err = r.Peek(1)
	if err != nil {
		return 0, nil, err
	}
	kind, kindSum := Kind(h[0]), durable.Sum(h)
	_, _ = r.Discard(1)
	payload, err := readAtMost(r, int(n)-1)
	if err != nil {
		return 0, nil, err
	}
	if crc32.Update(kindSum, durable.Castagnoli, payload) != sum {
		return 0, nil, fmt.Errorf("%w: checksum", errFrame)
	}
	return kind, payload, nil
}

// lendFrame consumes the next frame without copying it, if that is in r's buffer, intact and of the given kind. The
// payload is valid until the next read.
func lendFrame(r *bufio.Reader, kind Kind) (payload []byte, ok bool) {
	b, _ := r.Peek(r.Buffered())
	if len(b) <= frameHeader || Kind(b[frameHeader]) != kind {
		return nil, false
	}
	n, body := binary.LittleEndian.Uint32(b), b[frameHeader:]
	if n == 0 || uint64(n) > uint64(len(body)) || durable.Sum(body[:n]) != binary.LittleEndian.Uint32(b[4:]) {
		return nil, false
	}
	_, _ = r.Discard(frameHeader + int(n))
	return body[1:n:n], true
}

// readAtMost reads n bytes. The length is not covered by a checksum yet, so memory for a large frame is allocated only
// after its start has arrived.
func readAtMost(r io.Reader, n int) ([]byte, error) {
	const start = 2 << 20
	body := bufpool.Get(min(n, start))
	if _, err := io.ReadFull(r, body); err != nil || n <= start {
		return body, err
	}
	whole := bufpool.Get(n)
	copy(whole, body)
	bufpool.Put(body)
	_, err := io.ReadFull(r, whole[start:])
	return whole, err
}
