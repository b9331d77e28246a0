package kvclient

import (
	"fmt"
	"maps"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
)

// partHeaderMax bounds the size of the line that api.HeaderBatchPart adds to a header.
const partHeaderMax = len(api.HeaderBatchPart + ": 1000 1234567890 1234567890\r\n")

// fits reports whether a message is within the size limits of the bucket and of the connection.
func (c Client) fits(m *nats.Msg, cfg *jetstream.StreamConfig) bool {
	size, free := m.Size()-len(m.Subject), 0
	if cfg.Metadata[api.MetadataAudit] == "true" && c.Message != "" {
		free = len(api.HeaderMessage + ": " + c.Message + "\r\n")
	}
	return int64(size) <= c.Conn.MaxPayload() && (cfg.MaxMsgSize <= 0 || size-free <= int(cfg.MaxMsgSize))
}

// split divides the value of a batch message over several messages. The server reassembles them, and does not count the
// batch headers against the size limits.
func (c Client) split(m *nats.Msg) (parts []*nats.Msg) {
	room := max(1, int(c.Conn.MaxPayload())-(m.Size()-len(m.Subject)-len(m.Data))-partHeaderMax)
	for offset := 0; offset < len(m.Data) || len(parts) == 0; offset += room {
		end := min(offset+room, len(m.Data))
		part := &nats.Msg{Subject: m.Subject, Header: maps.Clone(m.Header), Data: m.Data[offset:end]}
		part.Header.Set(api.HeaderBatchPart, fmt.Sprint(m.Header.Get(batchSequenceHeader), " ", offset, " ", len(m.Data)))
		if part.Header.Del(batchSequenceHeader); end < len(m.Data) {
			part.Header.Del(batchCommitHeader)
		}
		parts = append(parts, part)
	}
	return parts
}
