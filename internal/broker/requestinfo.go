package broker

import (
	"bytes"
	"encoding/json"
	"slices"

	"github.com/cleatkv/cleat/internal/broker/msgtrace"
)

// headerRequestInfo tells an exported service which account a request comes from. Services use it for authorization, so
// a service import always strips a value that the sender supplied.
const headerRequestInfo = "Nats-Request-Info"

// withRequestInfo sets headerRequestInfo on a request that this import forwards. The to parameter is the request's
// subject in the exporting account. Requests to streams and the JetStream API do not get the header, because those
// already know the sender, and a stream must not store the header.
func (im *serviceImport) withRequestInfo(header []byte, from *Client, to string) []byte {
	header = withoutHeader(header, headerRequestInfo)
	if im.there.Captures(to) || to[0] == '$' {
		return header
	}
	info := struct {
		Account string `json:"acc"`
		Service string `json:"svc,omitempty"` // the last importer in a chain
	}{Account: im.here.name}
	if from != nil && from.Account() != im.here {
		info.Account, info.Service = from.Account().name, im.here.name
	}
	value, _ := json.Marshal(info) // Strings always encode.
	first, rest, framed := bytes.Cut(header, []byte("\r\n"))
	if len(header) == 0 {
		first, rest = []byte("NATS/1.0"), []byte("\r\n")
	} else if !framed {
		return header // The header block is malformed, so no client can parse it.
	}
	return slices.Concat(first, []byte("\r\n"+headerRequestInfo+": "), value, []byte("\r\n"), rest)
}

// WithoutAddedHeaders removes the headers that servers add in transit. It is used when they make a message too large.
func WithoutAddedHeaders(header []byte) []byte {
	header = withoutHeader(withoutHeader(header, headerRequestInfo), msgtrace.HeaderHop)
	if string(header) == "NATS/1.0\r\n\r\n" {
		return nil
	}
	return header
}

// withoutHeader removes the named header from a header block. It ignores case and spaces around the name, as a lenient
// parser would. If the header is absent, the block is returned without being copied.
func withoutHeader(header []byte, name string) []byte {
	named := func(line []byte) bool {
		key, _, _ := bytes.Cut(line, []byte(":"))
		return bytes.EqualFold(bytes.TrimSpace(key), []byte(name))
	}
	for line := range bytes.Lines(header) {
		if named(line) {
			return bytes.Join(slices.DeleteFunc(slices.Collect(bytes.Lines(header)), named), nil)
		}
	}
	return header
}
