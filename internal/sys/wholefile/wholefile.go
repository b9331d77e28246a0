// Package wholefile reads a user's file into memory, and refuses one that cannot fit. The Go runtime cannot recover from a
// failed allocation. The bound is the memory that the process can get, so no file is refused that could be processed.
package wholefile

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
)

// The least number of copies of a file that its reader holds at once.
const (
	Bytes = 1
	Text  = 2 // as bytes and as a string
)

// uncheckedBytes is the size up to which a file is read without looking up the limits.
const uncheckedBytes = 16 << 20

var (
	// ErrTooLarge means that the input does not fit in memory.
	ErrTooLarge = errors.New("is too large")
	// ErrLimit means that the input has exceeded the caller's limit.
	ErrLimit = errors.New("exceeds the limit")
)

// Check returns ErrTooLarge if that many copies of a regular file do not fit. It leaves other errors to the reader.
func Check(path string, copies int64) error {
	info, err := os.Stat(path)
	if err != nil || !info.Mode().IsRegular() {
		return nil
	}
	return checkSize(path, info.Size(), copies)
}

func checkSize(name string, size, copies int64) error {
	if size <= uncheckedBytes {
		return nil
	}
	if memory := available(); size > memory/copies {
		return tooLarge(name, fmt.Sprintf("%d MiB", size>>20), memory)
	}
	return nil
}

func tooLarge(name, size string, memory int64) error {
	return fmt.Errorf("%s %w (%s) to process in the %d MiB of available memory: check that it is the right file, or allow more memory",
		name, ErrTooLarge, size, memory>>20)
}

// Read is os.ReadFile, but refuses a file that does not fit.
func Read(path string) ([]byte, error) { return read(path, Bytes) }

// ReadText is Read for a caller that converts the content to a string.
func ReadText(path string) ([]byte, error) { return read(path, Text) }

func read(path string, copies int64) ([]byte, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	return ReadFrom(f, path, copies, -1)
}

// ReadFrom reads the rest of a file. streamMax limits a pipe or a device, unless it is negative.
func ReadFrom(f *os.File, name string, copies, streamMax int64) ([]byte, error) {
	size, regular := unread(f)
	if !regular {
		return readStream(f, name, streamMax, available())
	}
	if err := checkSize(name, size, copies); err != nil {
		return nil, err
	}
	b := bytes.NewBuffer(make([]byte, 0, size+bytes.MinRead))
	_, err := b.ReadFrom(f)
	return b.Bytes(), err
}

// ReadAtMost reads the rest of a file of any kind, or returns ErrLimit. It refuses a regular file by its size, but does
// not rely on that, because a file can grow, and those in /proc have no size.
func ReadAtMost(f *os.File, name string, limit int64) ([]byte, error) {
	size, _ := unread(f)
	if size > limit {
		return nil, ErrLimit
	}
	if err := checkSize(name, size, 2); err != nil { // See readStream.
		return nil, err
	}
	return readStream(f, name, limit, available())
}

// unread returns the number of remaining bytes in a regular file, and 0 for any other.
func unread(f *os.File) (size int64, regular bool) {
	info, err := f.Stat()
	if err != nil || !info.Mode().IsRegular() {
		return 0, false
	}
	offset, _ := f.Seek(0, io.SeekCurrent) // Standard input may be partly consumed. A failure returns 0.
	return max(0, info.Size()-offset), true
}

// readStream collects blocks and then joins them, so it needs twice the size of the input.
func readStream(r io.Reader, name string, limit, memory int64) ([]byte, error) {
	const blockBytes = 64 << 10
	if limit >= 0 && limit < math.MaxInt64 {
		r = io.LimitReader(r, limit+1)
	}
	var blocks [][]byte
	for size := int64(0); ; {
		block := make([]byte, blockBytes)
		n, err := io.ReadFull(r, block)
		blocks, size = append(blocks, block[:n]), size+int64(n)
		switch {
		case limit >= 0 && size > limit:
			return nil, ErrLimit
		case size > max(uncheckedBytes, memory/2):
			return nil, tooLarge(name, fmt.Sprintf("at least %d MiB", size>>20), memory)
		case errors.Is(err, io.EOF), errors.Is(err, io.ErrUnexpectedEOF):
			return bytes.Join(blocks, nil), nil
		case err != nil:
			return nil, err
		}
	}
}
