package stream

import (
	"bytes"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
)

// In an audited stream, a header records who wrote each message. The proposing server adds it, because only that server
// knows the client's connection. It is the first header, so a client cannot forge an earlier one or end the header
// block before it.
const writerPrefix = HeaderLine + api.HeaderWriter + ": "

// errNoWriter is the error for a write that lacks the writer's name, which an audited stream requires. The proposing
// server adds that name unless it has not yet learned that the stream is audited. It soon will, so the client may
// retry.
var errNoWriter = api.ErrUnavailable

// WithWriter returns a header block with api.HeaderWriter set to writer, replacing any existing value. If writer is
// empty, it only removes that header.
func WithWriter(block []byte, writer string) []byte {
	if writer == "" && !hasHeader(block, api.HeaderWriter) {
		return block
	}
	out := append(make([]byte, 0, len(block)+len(writerPrefix)+len(writer)+4), HeaderLine...)
	if writer != "" {
		out = AppendLine(out, api.HeaderWriter, writer)
	}
	return appendWithout(out, block, api.HeaderWriter)
}

// appendWithout appends the header lines of block to out, omitting the header called name. It ends the result with an
// empty line.
func appendWithout(out, block []byte, name string) []byte {
	if len(block) == 0 {
		return append(out, "\r\n"...)
	}
	start := len(out)
	for line := range bytes.Lines(canonicalHeader(block)[len(HeaderLine):]) {
		continues := len(out) == start && (line[0] == ' ' || line[0] == '\t') // Some clients would append it to the writer.
		if !continues && !hasHeader(line, name) {
			out = append(out, line...)
		}
	}
	return canonicalHeader(out)
}

// hasHeader reports whether any client could find a header of that name in the text. Clients differ in whether they
// fold case, trim names, and end a line at a lone carriage return.
func hasHeader(text []byte, name string) bool {
	for first := true; len(text) > 0; first = false {
		colon := bytes.IndexByte(text, ':')
		if colon < 0 {
			return false
		}
		if before := bytes.TrimRight(text[:colon], " \t"); len(before) >= len(name) && bytes.EqualFold(before[len(before)-len(name):], []byte(name)) {
			indent := bytes.TrimRight(before[:len(before)-len(name)], " \t")
			if n := len(indent); n == 0 && first || n > 0 && (indent[n-1] == '\n' || indent[n-1] == '\r') {
				return true
			}
		}
		text = text[colon+1:]
	}
	return false
}

// AuditBytes returns how many bytes of a header block record who made the change (api.HeaderWriter) and why
// (api.HeaderMessage). It is 0 if the block names no writer.
func AuditBytes(block []byte) int {
	rest, ok := bytes.CutPrefix(block, []byte(writerPrefix))
	end := bytes.IndexByte(rest, '\n')
	if !ok || end < 0 || end > api.WriterBytesMax {
		return 0
	}
	n := len(writerPrefix) - len(HeaderLine) + end + 1
	if m := HeaderValue(rest[end:], api.HeaderMessage); m != nil && len(m) <= api.MessageBytesMax {
		n += len(api.HeaderMessage+": \r\n") + len(m)
	}
	if len(block)-n <= len(HeaderLine+"\r\n") {
		return len(block) // The message would have no header otherwise.
	}
	return n
}

// audits reports whether the stream is audited, so that every new message must record who wrote it.
func (set *settings) audits() bool { return set.Writers && set.Config.Audits() }

// lacksWriter reports whether the stream is audited and a header block does not begin with api.HeaderWriter.
func (set *settings) lacksWriter(header []byte) bool {
	return set.audits() && !bytes.HasPrefix(header, []byte(writerPrefix))
}

// valueBytes returns the size of a message as it counts against the maximum message size.
func (set *settings) valueBytes(p *publish) int {
	n := len(p.header) + len(p.data)
	if set.Writers {
		n -= AuditBytes(p.header)
	}
	return n
}

// ofSchedule returns the header for a message that a schedule publishes. In an audited stream, it names the schedule's
// creator as the writer, even if the schedule copies a message that another user wrote.
func (set *settings) ofSchedule(header, schedule []byte) []byte {
	if set == nil || !set.Writers {
		return header
	}
	writer := string(HeaderValue(schedule, api.HeaderWriter))
	if writer == "" && set.audits() {
		writer = api.Writer{Via: api.ViaServer}.Encode()
	}
	out := []byte(HeaderLine)
	if m := HeaderValue(schedule, api.HeaderMessage); m != nil {
		out = AppendLine(out, api.HeaderMessage, string(m))
	}
	return WithWriter(appendWithout(out, header, api.HeaderMessage), writer)
}

// ofSource returns the header for a message that is copied from a source stream. In an audited stream, it names the
// source as the writer. The original writer header is not trusted, because the source may be on a server that lets any
// client set it.
func (set *settings) ofSource(header []byte, key string) []byte {
	if !set.audits() {
		return header
	}
	name, _, _ := strings.Cut(key, " ")
	return WithWriter(header, api.Writer{Connection: name, Via: api.ViaSource}.Encode())
}
