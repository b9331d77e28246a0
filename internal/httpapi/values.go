package httpapi

import (
	"bufio"
	"bytes"
	"encoding/base64"
	"encoding/json"
	"unicode/utf8"
)

// encodedPiece is the part of a value that is encoded at a time, because its JSON can be six times as large. It is a
// multiple of 3, so that the pieces need no base64 padding.
const encodedPiece = 12 << 10

func encodingOf(value []byte) string {
	if utf8.Valid(value) {
		return "text"
	}
	return "base64"
}

// writeWithValue writes a record as JSON, with a value in place of the empty string that is its last field. Errors stay
// in w.
func writeWithValue(w *bufio.Writer, record any, encoding string, value []byte) {
	const end = `"}`
	text, _ := json.Marshal(record) // A record always encodes.
	_, err := w.Write(bytes.TrimSuffix(text, []byte(end)))
	for len(value) > 0 && err == nil {
		n := min(len(value), encodedPiece)
		if encoding == "base64" {
			text = base64.StdEncoding.AppendEncode(text[:0], value[:n])
		} else {
			for n < len(value) && !utf8.RuneStart(value[n]) {
				n--
			}
			text, _ = json.Marshal(string(value[:n]))
			text = text[1 : len(text)-1]
		}
		_, err = w.Write(text)
		value = value[n:]
	}
	_, _ = w.WriteString(end)
}
