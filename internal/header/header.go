// Package header reads and edits the header blocks of NATS messages. No other package splits a block into lines.
//
//	NATS/1.0[ status] CRLF
//	Name: value CRLF
//	...
//	CRLF
//
// Clients choose these bytes, so every function accepts any input. No function modifies its argument, and a result may
// alias it.
//
// Names are compared byte by byte, and the first header of a name counts. That is how the server and the official
// clients read a block. Some clients are more tolerant, so a header that only the server may set is removed with the
// functions in lenient.go.
//
// The state machine of a stream calls these functions on commands in the Raft log. A change to any result, even for a
// malformed block, makes replicas of different releases diverge, and needs a new cluster format.
package header

import (
	"bytes"
	"iter"
)

const (
	version = "NATS/1.0"

	// Line is the first line of a block that has no status.
	Line = version + End
	// End ends a line. An empty line ends the block.
	End = "\r\n"
	// Empty is the block without headers.
	Empty = Line + End
)

// next returns the first header of a block and the lines after it. It skips lines that have no name. The value has no
// leading spaces, and is nil if it is empty.
func next(block []byte) (name, value, rest []byte, ok bool) {
	for len(block) > 0 {
		line := block
		if i := bytes.IndexByte(block, '\n'); i >= 0 {
			line, block = block[:i], block[i+1:]
		} else {
			block = nil
		}
		line = bytes.TrimSuffix(line, []byte{'\r'})
		if colon := bytes.IndexByte(line, ':'); colon > 0 {
			return line[:colon], bytes.TrimLeft(line[colon+1:], " "), block, true
		}
	}
	return nil, nil, nil, false
}

// find returns the value of the first header with the given name, and the lines after it.
func find(block []byte, name string) (value, rest []byte, found bool) {
	for n, v, rest, ok := next(block); ok; n, v, rest, ok = next(rest) {
		if string(n) == name {
			return v, rest, true
		}
	}
	return nil, nil, false
}

// All iterates over the names and values of a block.
func All(block []byte) iter.Seq2[[]byte, []byte] {
	return func(yield func(name, value []byte) bool) {
		for n, v, rest, ok := next(block); ok && yield(n, v); {
			n, v, rest, ok = next(rest)
		}
	}
}

// Get returns the value of the first header with the given name, or nil if there is none or its value is empty.
func Get(block []byte, name string) []byte {
	if !bytes.Contains(block, []byte(name)) { // Most lookups miss, and this is faster than parsing each line.
		return nil
	}
	value, _, _ := find(block, name)
	return value
}

// Has reports whether a canonical block has a header with the given name, even one without a value.
func Has(block []byte, name string) bool { return bytes.Contains(block, []byte("\n"+name+":")) }

// CutLeading splits off the block's first header if it has the given name and the exact format that AppendLine writes.
// line includes its line ending. Both results are nil if the block does not begin with Line and such a header.
func CutLeading(block []byte, name string) (line, rest []byte) {
	rest, ok := bytes.CutPrefix(block, []byte(Line))
	end := bytes.IndexByte(rest, '\n')
	if !ok || end < 0 || !bytes.HasPrefix(rest, []byte(name+": ")) {
		return nil, nil
	}
	return rest[:end+1], rest[end+1:]
}

// Canonical returns the block with Line as its first line and an empty line as its last. The functions that edit a
// block expect this form. It returns nil for no block.
func Canonical(block []byte) []byte {
	if len(block) == 0 {
		return nil
	}
	if bytes.HasPrefix(block, []byte(Line)) && bytes.HasSuffix(block, []byte(End+End)) {
		return block
	}
	_, lines, _ := bytes.Cut(block, []byte{'\n'})
	return append(bytes.TrimRight(append([]byte(Line), lines...), End), End+End...)
}

// Status returns the block of a status reply, such as "503".
func Status(status string) []byte { return AppendStatus(nil, status) }

// AppendStatus appends the block of a status reply.
func AppendStatus(b []byte, status string) []byte {
	return append(append(append(b, version+" "...), status...), End+End...)
}

// CutStatus returns the block from its status code on, and reports whether it has a status.
func CutStatus(block []byte) ([]byte, bool) { return bytes.CutPrefix(block, []byte(version+" ")) }

// WithoutStatus drops the status from the first line. Only the server sends a status, so no stored message has one.
func WithoutStatus(block []byte) []byte {
	i := bytes.IndexByte(block, '\n')
	if i < 0 || i+1 == len(Line) {
		return block
	}
	return append([]byte(Line), block[i+1:]...)
}
