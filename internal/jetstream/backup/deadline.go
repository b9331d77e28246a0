package backup

import (
	"encoding/binary"
	"errors"
	"hash/crc32"
	"io"
)

// The format has no field for a message's deadline, so readers derive it from the header and the stream's settings. Where
// those mislead, the deadline is recorded in a skippable s2 block, somewhere before the message:
//
//	| seq 8 | expires 8 | crc32 4 |    big endian
//
// Every s2 reader passes over such a block, whereas nats-server refuses an unknown entry. In this package,
// storage.Message.Expires is the recorded value, or 0 if there is none; see RecordDeadline and Deadline.
const (
	deadlineBlock    = 0x81
	deadlineBlockLen = 20

	noDeadline = -2 // records an Expires of 0

	// deadlinesAheadMax exceeds the number of messages in an s2 block, which is how far deadlines run ahead of them.
	deadlinesAheadMax = 1 << 18
)

// RecordDeadline returns the Expires with which to write a message, given the one that the stream has stored and the one
// that a reader would derive.
func RecordDeadline(stored, derived int64) int64 {
	switch stored {
	case derived:
		return 0
	case 0:
		return noDeadline
	}
	return stored
}

// Deadline is the inverse of RecordDeadline.
func Deadline(recorded, derived int64) (stored int64) {
	switch recorded {
	case 0:
		return derived
	case noDeadline:
		return 0
	}
	return recorded
}

func (a *Writer) deadline(seq uint64, expires int64) error {
	b := binary.BigEndian.AppendUint64(a.buf[:0], seq)
	b = binary.BigEndian.AppendUint64(b, uint64(expires))
	a.buf = binary.BigEndian.AppendUint32(b, crc32.ChecksumIEEE(b))
	return a.to.AddSkippableBlock(deadlineBlock, a.buf)
}

// deadlineQueue holds the recorded deadlines whose messages have yet to be read.
type deadlineQueue []recordedDeadline

type recordedDeadline struct {
	seq     uint64
	expires int64
}

// read adds the deadline in a block.
func (q *deadlineQueue) read(block io.Reader) error {
	var b [deadlineBlockLen]byte
	if _, err := io.ReadFull(block, b[:]); err != nil {
		return early(err)
	}
	d := recordedDeadline{binary.BigEndian.Uint64(b[:]), int64(binary.BigEndian.Uint64(b[8:]))}
	switch {
	case crc32.ChecksumIEEE(b[:16]) != binary.BigEndian.Uint32(b[16:]), d.expires < noDeadline:
		return errors.New("a recorded deadline is corrupt")
	case len(*q) == deadlinesAheadMax:
		return errors.New("too many deadlines precede their messages")
	}
	*q = append(*q, d)
	return nil
}

// take returns the recorded deadline of the next message, or 0.
func (q *deadlineQueue) take(seq uint64) (expires int64) {
	if len(*q) > 0 && (*q)[0].seq == seq {
		expires, *q = (*q)[0].expires, (*q)[1:]
	}
	return expires
}
