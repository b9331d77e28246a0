package msgtrace

import (
	"bytes"
	"strconv"
	"strings"
)

// Headers of messages that are traced.
const (
	HeaderDest = "Nats-Trace-Dest" // where the events go; off, if the message is not to be traced any more
	HeaderOnly = "Nats-Trace-Only" // the message itself is to arrive nowhere
	HeaderHop  = "Nats-Trace-Hop"  // which of the servers it has passed sent it on

	headerParent   = "traceparent" // of W3C Trace Context, in any case
	headerAccept   = "Accept-Encoding"
	headerOldStyle = "Nats-Trace-Origin-Account"

	off = "trace disabled" // No subject, so it leads nowhere.
)

var headerDest = []byte(HeaderDest)

// Asks reports whether a header block may ask for events. It is a quick look, which most messages get.
func Asks(block []byte) bool { return bytes.Contains(block, headerDest) }

// Wish is what a message asks for.
type Wish struct {
	Dest   string // empty if only traceparent asks: then the account says where
	Only   bool
	Hop    string
	Accept string // encodings of the event, in lower case

	// Void is set when the message is not to be traced, whatever it says. If Only is set it is to arrive nowhere all the same.
	Void bool

	header map[string][]string
}

// Read finds out what a header block asks for. It is false if that is nothing.
func Read(block []byte) (w Wish, ok bool) {
	_, block, _ = bytes.Cut(block, []byte("\r\n"))
	w.header = make(map[string][]string)
	parent := false
	for {
		var line []byte
		line, block, ok = bytes.Cut(block, []byte("\r\n"))
		key, value, field := strings.Cut(string(line), ":")
		if !ok || !field {
			break
		}
		value = strings.Trim(value, " \t")
		if key == "" || value == "" {
			continue
		}
		w.header[key] = append(w.header[key], value)
		parent = parent || strings.EqualFold(key, headerParent) && sampled(value)
	}
	w.Dest = w.first(HeaderDest)
	if w.Dest == off || w.Dest == "" && !parent {
		return Wish{}, false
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

func (w *Wish) first(key string) string {
	if all := w.header[key]; len(all) > 0 {
		return all[0]
	}
	return ""
}

// sampled reads the flags of a traceparent: version-trace-parent-flags.
func sampled(value string) bool {
	parts := strings.Split(value, "-")
	if len(parts) != 4 || len(parts[3]) != 2 {
		return false
	}
	flags, err := strconv.ParseUint(parts[3], 16, 8)
	return err == nil && flags&1 != 0
}

// Off marks a header block so that nobody who gets the message traces it, now or later.
func Off(block []byte) []byte { return with(block, HeaderDest, off) }

// with is the block with a header that has one value. It is a new one.
func with(block []byte, key, value string) []byte {
	first, rest, _ := bytes.Cut(block, []byte("\r\n"))
	b := make([]byte, 0, len(block)+len(key)+len(value)+len(": \r\n"))
	b = append(append(b, first...), "\r\n"...)
	for {
		line, after, ok := bytes.Cut(rest, []byte("\r\n"))
		if !ok || len(line) == 0 {
			break
		}
		if name, _, _ := bytes.Cut(line, []byte(":")); string(name) != key {
			b = append(append(b, line...), "\r\n"...)
		}
		rest = after
	}
	return append(b, key+": "+value+"\r\n\r\n"...)
}
