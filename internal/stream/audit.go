package stream

import (
	"bytes"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// In an audited stream, a header records who wrote each message. The proposing server adds it, because only that server
// knows the client's connection. It is the first header, so a client cannot forge an earlier one or end the header
// block before it.
const writerPrefix = header.Line + api.HeaderWriter + ": "

// errNoWriter is the error for a write that lacks the writer's name, which an audited stream requires. The proposing
// server adds that name unless it has not yet learned that the stream is audited. It soon will, so the client may
// retry.
var errNoWriter = api.ErrUnavailable

// WithWriter returns a header block with api.HeaderWriter set to writer, replacing any existing value. If writer is
// empty, it only removes that header.
func WithWriter(block []byte, writer string) []byte {
	if writer == "" && !header.HasLenient(block, api.HeaderWriter) {
		return block
	}
	out := append(make([]byte, 0, len(block)+len(writerPrefix)+len(writer)+4), header.Line...)
	if writer != "" {
		out = header.AppendLine(out, api.HeaderWriter, writer)
	}
	return header.AppendLenient(out, block, api.HeaderWriter)
}

// AuditBytes returns how many bytes of a header block record who made the change (api.HeaderWriter) and why
// (api.HeaderMessage). It is 0 if the block names no writer.
func AuditBytes(block []byte) int {
	line, rest := header.CutLeading(block, api.HeaderWriter)
	n := len(line)
	if n == 0 || n > len(api.HeaderWriter+": \n")+api.WriterBytesMax {
		return 0
	}
	if m := header.Get(rest, api.HeaderMessage); m != nil && len(m) <= api.MessageBytesMax {
		n += len(api.HeaderMessage+": \r\n") + len(m)
	}
	if len(block)-n <= len(header.Empty) {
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
func (set *settings) ofSchedule(block, schedule []byte) []byte {
	if set == nil || !set.Writers {
		return block
	}
	writer := string(header.Get(schedule, api.HeaderWriter))
	if writer == "" && set.audits() {
		writer = api.Writer{Via: api.ViaServer}.Encode()
	}
	out := []byte(header.Line)
	if m := header.Get(schedule, api.HeaderMessage); m != nil {
		out = header.AppendLine(out, api.HeaderMessage, string(m))
	}
	return WithWriter(header.AppendLenient(out, block, api.HeaderMessage), writer)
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
