package cli

import (
	"context"
	"errors"
	"io"
	"math"
	"os"
)

// ErrInputLimit is the cause of ReadInput's refusal.
var ErrInputLimit = errors.New("exceeds the limit")

// ReadInput reads a file, or standard input for "-". Anything but a regular file may be endless, so it refuses more than
// streamMax bytes of that, unless streamMax is negative.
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
	info, err := in.Stat()
	if err == nil && info.Mode().IsRegular() || streamMax < 0 || streamMax == math.MaxInt64 {
		return readUntilDone(ctx, func() ([]byte, error) { return io.ReadAll(in) })
	}
	data, err := readUntilDone(ctx, func() ([]byte, error) { return io.ReadAll(io.LimitReader(in, streamMax+1)) })
	if err == nil && int64(len(data)) > streamMax {
		return nil, Usagef("%s %w of %s for input that is not a regular file", name, ErrInputLimit, Bytes(uint64(streamMax)))
	}
	return data, err
}
