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

// Read reads a whole archive of the named stream. It stops at the first error of the visitor or of r, and returns that
// error instead of calling the archive corrupt.
func Read(r io.Reader, stream string, v Visitor) error {
	source := &failureRecorder{r: r}
	err := read(bufio.NewReaderSize(s2.NewReader(source), 64<<10), stream, v)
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

func read(in *bufio.Reader, stream string, v Visitor) error {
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
	for consumers := 0; ; {
		e, err := nextEntry(in)
		if err != nil {
			return damaged("after message %d: %v", last, early(err))
		}
		switch {
		case e.name == "" && e.seq == 0:
			e.release()
			return atEnd(in)
		case e.seq == 0:
			if consumers++; consumers > consumersMax {
				e.release()
				return damaged("more than %d consumers", consumersMax)
			}
			err = readFile(e, v)
		case e.seq <= last:
			e.release()
			return damaged("message %d follows message %d", e.seq, last)
		default:
			last = e.seq
			m := &storage.Message{Seq: e.seq, Time: e.time, Subject: e.name, Data: e.data}
			if len(e.header) > 0 {
				m.Header = e.header
			}
			err = v.Message(m)
		}
		e.release()
		if err != nil {
			return err
		}
	}
}

// turns lets one take its turn at a time.
type turns chan struct{}

// large is for entries that take much memory: an archive of a few bytes may claim any number of them, and many archives
// may be read at a time.
var large = make(turns, 1)

const largeFrom = 4 << 20

// hold waits for a turn if n bytes are much, and returns what ends it.
func (t turns) hold(n int) (release func()) {
	if n < largeFrom {
		return func() {}
	}
	t <- struct{}{}
	return func() { <-t }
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

func readFile(e *entry, v Visitor) error {
	if !strings.HasPrefix(e.name, consumerPrefix) {
		return nil // The state of the stream, which follows from its messages, or what a later version adds.
	}
	c := new(Consumer)
	if err := json.Unmarshal(e.data, c); err != nil {
		return damaged("%s: %v", e.name, err)
	}
	return v.Consumer(c)
}

type entry struct {
	name         string
	time         int64
	seq          uint64
	header, data []byte
	release      func() // to be called when the entry is no longer needed
}

func nextEntry(in *bufio.Reader) (*entry, error) {
	var n [3]uint64 // Lengths of name, header, data.
	e := new(entry)
	var err error
	if n[0], err = binary.ReadUvarint(in); err != nil {
		return nil, err
	}
	if e.time, err = binary.ReadVarint(in); err != nil {
		return nil, err
	}
	for _, to := range []*uint64{&e.seq, &n[1], &n[2]} {
		if *to, err = binary.ReadUvarint(in); err != nil {
			return nil, err
		}
	}
	if n[0] > nameLenMax || n[1] > entryLenMax || n[2] > entryLenMax || e.seq == 0 && n[2] > fileLenMax {
		return nil, fmt.Errorf("entry is too large (lengths %d, %d and %d)", n[0], n[1], n[2])
	}
	e.release = large.hold(int(n[0] + n[1] + n[2]))
	b, err := readBytes(in, int(n[0]+n[1]+n[2]))
	if err != nil {
		e.release()
		return nil, err
	}
	e.name, e.header, e.data = string(b[:n[0]]), b[n[0]:n[0]+n[1]:n[0]+n[1]], b[n[0]+n[1]:]
	return e, nil
}

// readBytes reads n bytes. Memory follows what is really there, not what n claims.
func readBytes(in io.Reader, n int) ([]byte, error) {
	const step = 1 << 20
	if n <= step {
		b := make([]byte, n)
		_, err := io.ReadFull(in, b)
		return b, err
	}
	b, err := io.ReadAll(io.LimitReader(in, int64(n)))
	if err == nil && len(b) < n {
		err = io.ErrUnexpectedEOF
	}
	return b, err
}
