package msgtrace

import (
	"bytes"
	"slices"
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/header"
)

// Headers of messages that are traced.
const (
	HeaderDest = "Nats-Trace-Dest" // the subject for events; off disables further tracing
	HeaderOnly = "Nats-Trace-Only" // trace the message without delivering it
	HeaderHop  = "Nats-Trace-Hop"  // the path of servers that have forwarded it

	headerParent   = "traceparent" // from W3C Trace Context; case-insensitive
	headerAccept   = "Accept-Encoding"
	headerOldStyle = "Nats-Trace-Origin-Account"

	off = "trace disabled" // not a valid subject, so no event is sent
)

var headerDest = []byte(HeaderDest)

// Asks reports whether a header block might request a trace. It is a cheap test, because it runs for most messages.
func Asks(block []byte) bool { return bytes.Contains(block, headerDest) }

// Options is the trace that a message's headers request.
type Options struct {
	Dest   string // empty for a traceparent header, which uses the account's destination
	Only   bool
	Hop    string
	Accept string // encodings of the event, in lower case

	// Void is set if the message must not be traced despite its headers. Void does not cancel Only: if both are set,
	// the message is neither traced nor delivered.
	Void bool

	header map[string][]string
}

// Read parses the trace request in a header block. It returns false if there is none.
func Read(block []byte) (w Options, ok bool) {
	w.header = make(map[string][]string)
	parent := false
	for name, text := range header.All(header.WithoutStatus(block)) {
		key, value := string(name), strings.Trim(string(text), " \t")
		if value == "" {
			continue
		}
		w.header[key] = append(w.header[key], value)
		parent = parent || strings.EqualFold(key, headerParent) && sampled(value)
	}
	w.Dest = w.first(HeaderDest)
	if w.Dest == off || w.Dest == "" && !parent {
		return Options{}, false
	}
	w.Hop, w.Accept = w.first(HeaderHop), strings.ToLower(w.first(headerAccept))
	if w.Dest != "" {
		switch strings.ToLower(w.first(HeaderOnly)) {
		case "1", "true", "on":
			w.Only = true
		}
	}
	w.Void = w.first(headerOldStyle) != ""
	return w, true
}

func (w *Options) first(key string) string {
	if all := w.header[key]; len(all) > 0 {
		return all[0]
	}
	return ""
}

// sampled reports whether the sampled flag is set in a W3C traceparent header, whose format is
// version-trace-parent-flags.
func sampled(value string) bool {
	parts := strings.Split(value, "-")
	if len(parts) != 4 || len(parts[3]) != 2 {
		return false
	}
	flags, err := strconv.ParseUint(parts[3], 16, 8)
	return err == nil && flags&1 != 0
}

// Off returns a copy of a header block with tracing disabled, so that no later recipient traces the message.
func Off(block []byte) []byte { return with(block, HeaderDest, off) }

// with returns a copy of the block in which the header has only this value.
func with(block []byte, key, value string) []byte {
	lines := slices.Concat(bytes.TrimRight(block, header.End), []byte(header.End))
	return append(header.AppendLine(header.AppendOmitting(nil, lines, key), key, value), header.End...)
}
