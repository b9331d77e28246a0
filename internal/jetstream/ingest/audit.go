package ingest

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
)

// attribute returns the message with the correct Cleat-Writer header. If the stream is audited, it sets that header to
// name the sender. In a bucket that is not audited, it removes any client-supplied Cleat-Writer header, so that a
// forged one cannot look real if auditing is enabled later.
func (g *Handler) attribute(m *broker.Msg, cfg *api.StreamConfig) *broker.Msg {
	writer := WriterFor(g.stream, cfg, m.Client)
	if writer == "" && (!g.bucket || len(m.Header) == 0) {
		return m
	}
	return withHeader(m, stream.WithWriter(m.Header, writer))
}

// checkReadable refuses a header block that would hide the audit record from readers. Clients discard a whole block if
// one line is malformed, and mistake an empty message with a Status header for a status reply from the server.
func checkReadable(block []byte, dataBytes int) *api.Error {
	if line := header.Malformed(block); line != nil {
		return api.ErrStoreFailed.With(fmt.Sprintf("an audited stream needs well-formed headers, and %.40q is not NAME: VALUE", line))
	}
	if dataBytes == 0 && header.Has(block, "Status") {
		return api.ErrStoreFailed.With("an audited stream cannot store an empty message with a Status header")
	}
	return nil
}

// WriterFor returns the value of api.HeaderWriter for a write, or "" if the stream is not audited. by is nil if the
// server itself sent the write.
func WriterFor(cs *cluster.Stream, cfg *api.StreamConfig, by *broker.Client) string {
	if !cfg.Audits() {
		return ""
	}
	if by == nil {
		return api.Writer{Account: cs.Account(), Via: api.ViaServer}.Encode()
	}
	return WriterOf(by)
}

// WriterOf returns a client as an encoded api.Writer.
func WriterOf(by *broker.Client) string { return by.Writer(encodeWriter) }

func encodeWriter(by *broker.Client) string {
	w := api.Writer{Account: by.Account().Name(), User: by.User(), Connection: by.Traits().Name}
	if by.Identity().Claimed {
		w.User = ""
	}
	if by.IsLeaf() {
		w.Via = api.ViaLeafNode
	}
	return w.Encode()
}
