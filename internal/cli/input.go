package cli

import (
	"context"
	"errors"
	"os"

	"github.com/cleatkv/cleat/internal/sys/wholefile"
)

// ErrInputLimit is the cause of a refusal of more bytes than the caller allows.
var ErrInputLimit = wholefile.ErrLimit

// ReadInput reads a file, or standard input for "-". Anything but a regular file may be endless, so it refuses more than
// streamMax bytes of that, unless streamMax is negative. It also refuses input that does not fit in memory.
func ReadInput(ctx context.Context, file string, streamMax int64) ([]byte, error) {
	in, name := os.Stdin, "standard input"
	if file != "-" {
		f, err := os.Open(file)
		if err != nil {
			return nil, err
		}
		defer f.Close()
		in, name = f, file
	}
	data, err := readUntilDone(ctx, func() ([]byte, error) { return wholefile.ReadFrom(in, name, wholefile.Text, streamMax) })
	switch {
	case errors.Is(err, wholefile.ErrTooLarge):
		return nil, Usagef("%w", err)
	case errors.Is(err, ErrInputLimit):
		return nil, Usagef("%s %w of %s for input that is not a regular file", name, ErrInputLimit, Bytes(uint64(streamMax)))
	}
	return data, err
}

// ReadAtMost reads the rest of a file of any kind. It returns ErrInputLimit for more than limit bytes, and also refuses
// input that does not fit in memory.
func ReadAtMost(ctx context.Context, f *os.File, name string, limit int64) ([]byte, error) {
	return readUntilDone(ctx, func() ([]byte, error) { return wholefile.ReadAtMost(f, name, limit) })
}
