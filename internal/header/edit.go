package header

import (
	"bytes"
	"slices"
	"strconv"
	"time"
)

// Add returns a copy of a canonical or nil block with one more header at its end.
func Add(block []byte, name, value string) []byte {
	b := make([]byte, 0, max(len(block), len(Empty))+len(name)+len(value)+len(": "+End))
	return append(AppendLine(AppendOpen(b, block), name, value), End...)
}

// Prepend returns a copy of a block with one more header after its first line. It does not change a block that has no
// complete first line, because no client can parse that.
func Prepend(block []byte, name, value string) []byte {
	first, rest, ok := bytes.Cut(block, []byte(End))
	if !ok && len(block) > 0 {
		return block
	} else if !ok {
		return Add(nil, name, value)
	}
	return slices.Concat(first, AppendLine([]byte(End), name, value), rest)
}

// Set returns a copy of a canonical or nil block with a new header at its end, and without other headers of that name.
func Set(block []byte, name, value string) []byte { return Add(Remove(block, name), name, value) }

// Replace changes the value of the first header with the given name, and keeps all other bytes. It returns the block
// unchanged if there is no such header.
func Replace(block []byte, name, value string) []byte {
	old, rest, ok := find(block, name)
	if !ok {
		return block
	}
	end := len(block) - len(rest) - len(End)
	return slices.Concat(block[:end-len(old)], []byte(value), block[end:])
}

// Remove returns a canonical block without the headers that have the given name. If it removes one, it also normalizes
// the formatting of the others.
func Remove(block []byte, name string) []byte {
	if !Has(block, name) {
		return block
	}
	return append(AppendExcept([]byte(Line), block, func(n []byte) bool { return string(n) == name }), End...)
}

// RemoveFirst returns the block without the first header that has the given name, and keeps all other bytes.
func RemoveFirst(block []byte, name string) []byte {
	_, rest, ok := find(block, name)
	if !ok {
		return block
	}
	begin := bytes.LastIndexByte(block[:len(block)-len(rest)-1], '\n') + 1
	return slices.Concat(block[:begin], rest)
}

// The functions below build a block in the caller's buffer. The caller completes the block by appending End.

// AppendOpen appends a canonical block without its final empty line, so that more headers can follow. For a nil block
// it appends Line.
func AppendOpen(b, block []byte) []byte {
	if n := len(block); n > len(End) {
		return append(b, block[:n-len(End)]...)
	}
	return append(b, Line...)
}

// AppendExcept appends the headers of a block, except those for whose name omit returns true.
func AppendExcept(b, block []byte, omit func(name []byte) bool) []byte {
	for name, value := range All(block) {
		if !omit(name) {
			b = AppendLine(b, string(name), string(value))
		}
	}
	return b
}

// AppendLine appends one header.
func AppendLine(b []byte, name, value string) []byte {
	return append(append(appendName(b, name), value...), End...)
}

// AppendUint appends a header whose value is a number.
func AppendUint(b []byte, name string, value uint64) []byte {
	return append(strconv.AppendUint(appendName(b, name), value, 10), End...)
}

// AppendTime appends a header whose value is a time, given in Unix nanoseconds.
func AppendTime(b []byte, name string, nanos int64) []byte {
	return append(time.Unix(0, nanos).UTC().AppendFormat(appendName(b, name), time.RFC3339Nano), End...)
}

func appendName(b []byte, name string) []byte { return append(append(b, name...), ": "...) }
