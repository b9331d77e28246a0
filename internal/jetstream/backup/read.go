package backup

import (
	"bufio"
	"encoding/binary"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/klauspost/compress/s2"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

// Bounds on what one entry may claim to be, well above what servers accept.
const (
	nameLenMax   = 64 << 10
	entryLenMax  = 80 << 20
	fileLenMax   = 16 << 20 // of what is no message
	consumersMax = 1 << 16
	tarFilesMax  = 1 << 20
	eraseBit     = 1 << 63
	tombstoneBit = 1 << 62
)

// ErrArchive is what all errors of a damaged or unknown archive wrap.
var ErrArchive = errors.New("incomplete or corrupt stream backup")

func damaged(format string, args ...any) error {
	return fmt.Errorf("%w: %s", ErrArchive, fmt.Sprintf(format, args...))
}

// Visitor receives the contents of an archive, in any order but that of the messages' sequences.
type Visitor interface {
	Consumer(c *Consumer) error
	// Message is given one message, which it may keep.
	Message(m *storage.Message) error
	// Removed says that a message given before was removed later.
	Removed(seq uint64) error
}

// LineageVisitor is implemented by a Visitor that wants the stream's lineage, if the archive has one.
type LineageVisitor interface {
	Lineage(l *api.Lineage)
}

// Read reads a whole archive of the named stream. It stops at the first error of the visitor or of r, and returns that
// error instead of calling the archive corrupt.
func Read(r io.Reader, stream string, v Visitor) error {
	source, deadlines := &failureRecorder{r: r}, new(deadlineQueue)
	// Start with a small block buffer, which grows as needed. Allocating the default size would dominate the cost of
	// reading a small archive.
	in := s2.NewReader(source, s2.ReaderAllocBlock(1<<10), s2.ReaderSkippableCB(deadlineBlock, deadlines.read))
	err := read(bufio.NewReaderSize(in, 64<<10), deadlines, stream, v)
	if source.err != nil && errors.Is(err, ErrArchive) {
		return source.err
	}
	return err
}

// failureRecorder remembers why a reader failed, unless its data merely ended.
type failureRecorder struct {
	r   io.Reader
	err error
}

func (f *failureRecorder) Read(p []byte) (int, error) {
	n, err := f.r.Read(p)
	if err != nil && !errors.Is(err, io.EOF) && !errors.Is(err, io.ErrUnexpectedEOF) {
		f.err = err
	}
	return n, err
}

func read(in *bufio.Reader, deadlines *deadlineQueue, stream string, v Visitor) error {
	start, err := in.Peek(len(magic))
	if err != nil {
		return damaged("%v", early(err))
	}
	if string(start) != magic {
		return readTar(in, stream, v)
	}
	if _, err := in.Discard(len(magic)); err != nil {
		return damaged("%v", early(err))
	}
	var last uint64
	budget := budgetOf(v)
	for consumers := 0; ; {
		e, err := nextEntry(in)
		if err != nil {
			return damaged("after message %d: %v", last, early(err))
		}
		switch {
		case e.name == "" && e.seq == 0:
			if err := discard(in, e.headerLen+e.dataLen); err != nil {
				return err
			}
			if len(*deadlines) > 0 {
				return damaged("message %d has a deadline, but is missing", (*deadlines)[0].seq)
			}
			return atEnd(in)
		case e.seq == 0:
			consumers++
			if consumers > consumersMax {
				return damaged("more than %d consumers", consumersMax)
			}
			err = readFile(in, e, v, budget)
		case e.seq <= last:
			return damaged("message %d follows message %d", e.seq, last)
		default:
			last, e.expires = e.seq, deadlines.take(e.seq)
			err = readMessage(in, e, v, budget)
		}
		if err != nil {
			return err
		}
	}
}

func readMessage(in io.Reader, e entry, v Visitor, budget Budget) error {
	size := e.headerLen + e.dataLen
	release, err := budget.ReserveMessage(e.seq, size)
	if errors.Is(err, ErrSkip) {
		return discard(in, size)
	}
	if err != nil {
		return err
	}
	defer release()
	b, err := readBytes(in, size)
	if err != nil {
		return damaged("in message %d: %v", e.seq, early(err))
	}
	m := &storage.Message{Seq: e.seq, Time: e.time, Expires: e.expires, Subject: e.name, Data: b[e.headerLen:]}
	if e.headerLen > 0 {
		m.Header = b[:e.headerLen:e.headerLen]
	}
	return v.Message(m)
}

// discard skips n bytes without buffering them.
func discard(in io.Reader, n int) error {
	if _, err := io.CopyN(io.Discard, in, int64(n)); err != nil {
		return damaged("%v", early(err))
	}
	return nil
}

// early names what io calls the end.
func early(err error) error {
	if errors.Is(err, io.EOF) {
		return io.ErrUnexpectedEOF
	}
	return err
}

// atEnd makes sure that the compressed stream ends where the archive does, so that its checksums have been checked.
func atEnd(in *bufio.Reader) error {
	if _, err := in.ReadByte(); err != io.EOF {
		return damaged("unexpected data after the end of the backup (%v)", err)
	}
	return nil
}

func readFile(in io.Reader, e entry, v Visitor, budget Budget) error {
	if lv, ok := v.(LineageVisitor); ok && e.name == stateName && e.headerLen == 0 {
		return readLineage(in, e.dataLen, lv, budget)
	}
	if !strings.HasPrefix(e.name, consumerPrefix) {
		// The state of the stream, which follows from its messages, or an entry that a later version adds.
		return discard(in, e.headerLen+e.dataLen)
	}
	if err := discard(in, e.headerLen); err != nil {
		return err
	}
	b, err := readConsumerFile(in, e.dataLen, budget, jsonGrowth)
	if err != nil {
		return err
	}
	c := new(Consumer)
	if err := json.Unmarshal(b, c); err != nil {
		return damaged("%s: %v", e.name, err)
	}
	return v.Consumer(c)
}

// readLineage reads the stream's state. It ignores one that it cannot decode, because nothing else in it is needed.
func readLineage(in io.Reader, size int, v LineageVisitor, budget Budget) error {
	b, err := readConsumerFile(in, size, budget, jsonGrowth)
	var x extension
	if err == nil && json.Unmarshal(b, &x) == nil && x.Lineage != nil {
		v.Lineage(x.Lineage)
	}
	return err
}

// entry is the start of an archive entry. Its header and data follow in the input.
type entry struct {
	name               string
	time, expires      int64
	seq                uint64
	headerLen, dataLen int
}

func nextEntry(in *bufio.Reader) (e entry, err error) {
	var n [3]uint64 // Lengths of name, header, data.
	if n[0], err = binary.ReadUvarint(in); err != nil {
		return e, err
	}
	if e.time, err = binary.ReadVarint(in); err != nil {
		return e, err
	}
	for _, to := range []*uint64{&e.seq, &n[1], &n[2]} {
		if *to, err = binary.ReadUvarint(in); err != nil {
			return e, err
		}
	}
	if n[0] > nameLenMax || n[1] > entryLenMax || n[2] > entryLenMax || n[1]+n[2] > entryLenMax || e.seq == 0 && n[2] > fileLenMax {
		return e, fmt.Errorf("entry is too large (lengths %d, %d and %d)", n[0], n[1], n[2])
	}
	name, err := readBytes(in, int(n[0]))
	e.name, e.headerLen, e.dataLen = string(name), int(n[1]), int(n[2])
	return e, err
}

// readBytes reads n bytes. It allocates a large buffer only after the start of its data has arrived.
func readBytes(in io.Reader, n int) ([]byte, error) {
	const start = 1 << 20
	b := make([]byte, min(n, start))
	if _, err := io.ReadFull(in, b); err != nil || n <= start {
		return b, err
	}
	whole := make([]byte, n)
	_, err := io.ReadFull(in, whole[copy(whole, b):])
	return whole, err
}
