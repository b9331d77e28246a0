package export

import (
	"bufio"
	"bytes"
	"cmp"
	"crypto/sha256"
	"errors"
	"io"
	"math"
	"net"
	"os"
	"slices"
	"sync"

	"github.com/klauspost/compress/flate"
)

// heldBytesMax is the size of the largest file that Renderer.Streams keeps in memory.
const heldBytesMax = 4 << 20

// largeFile replaces Content.Data. The file is rendered again for each write, because escapes can make it several times
// as large as its values.
type largeFile struct {
	render func(io.Writer) error // writes the same bytes each time, on any goroutine
	sum    func() [sha256.Size]byte
}

// fill renders a file, or enough of a large one that any error precedes the first write. Only a template can fail after
// it has begun to write.
func (r *Renderer) fill(c *Content, render func(io.Writer) error) error {
	held := &boundedBuffer{bounded: r.Streams}
	err := render(held)
	if !errors.Is(err, errLarge) {
		c.Data = held.data
		return err
	}
	c.large = &largeFile{render, sync.OnceValue(func() [sha256.Size]byte {
		sum := sha256.New()
		_ = render(sum) // Only its writer can fail by now.
		return [sha256.Size]byte(sum.Sum(nil))
	})}
	if r.Template != nil {
		return render(io.Discard)
	}
	return nil
}

var errLarge = errors.New("the file is too large to hold")

// boundedBuffer returns errLarge instead of exceeding heldBytesMax.
type boundedBuffer struct {
	data    []byte
	bounded bool
}

func (b *boundedBuffer) Write(p []byte) (int, error) {
	if b.bounded && len(b.data)+len(p) > heldBytesMax {
		return 0, errLarge
	}
	b.data = append(b.data, p...)
	return len(p), nil
}

// Sum returns the SHA-256 of a single file.
func (c *Content) Sum() [sha256.Size]byte {
	if c.large != nil {
		return c.large.sum()
	}
	return sha256.Sum256(c.Data)
}

// Write writes a single file.
func (c *Content) Write(w io.Writer) error {
	if c.large != nil {
		return c.large.render(w)
	}
	_, err := w.Write(c.Data)
	return err
}

// matches reports whether r has the content of a single file.
func (c *Content) matches(r io.Reader) (bool, error) {
	sum := sha256.New()
	_, err := io.Copy(sum, r)
	return err == nil && [sha256.Size]byte(sum.Sum(nil)) == c.Sum(), err
}

// holds reports whether the file has a content. An unreadable file does not.
func (f File) holds(c *Content) bool {
	path, _, err := f.target()
	if err != nil {
		return false
	}
	file, err := os.Open(path)
	if err != nil {
		return false
	}
	defer file.Close()
	same, _ := c.matches(file)
	return same
}

// stream writes a content, which need not fit in memory. It can be called repeatedly.
type stream func(io.Writer) error

func bytesOf(data []byte) stream {
	return func(w io.Writer) error {
		_, err := w.Write(data)
		return err
	}
}

func contentOf(open func(string) (*os.File, error), path string) stream {
	return func(w io.Writer) error {
		file, err := open(path)
		if err != nil {
			return err
		}
		defer file.Close()
		_, err = io.Copy(w, file)
		return err
	}
}

func (s stream) sum() ([sha256.Size]byte, error) {
	sum := sha256.New()
	err := s(sum)
	return [sha256.Size]byte(sum.Sum(nil)), err
}

// writeBuffered calls write with a buffer in front of w.
func writeBuffered(w io.Writer, write func(io.Writer) error) error {
	b := bufio.NewWriterSize(w, 64<<10)
	return cmp.Or(write(b), b.Flush())
}

// remember returns a function that writes the present content of a file. The copy is compressed, which undoes the
// growth from escapes. A temporary file would fail when the copy is needed: on a full disk.
func remember(file *os.File) (func(io.Writer) error, error) {
	var saved blocks
	err := writeBuffered(&saved, func(w io.Writer) error {
		z, _ := flate.NewWriter(w, flate.HuffmanOnly) // The level is valid.
		_, err := io.Copy(z, io.NewSectionReader(file, 0, math.MaxInt64))
		return cmp.Or(err, z.Close())
	})
	return func(w io.Writer) error {
		_, err := io.Copy(w, flate.NewReader(new(net.Buffers(slices.Clone(saved)))))
		return err
	}, err
}

// blocks is a buffer that grows without moving its content.
type blocks [][]byte

func (b *blocks) Write(p []byte) (int, error) {
	*b = append(*b, bytes.Clone(p))
	return len(p), nil
}
