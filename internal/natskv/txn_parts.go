package natskv

import (
	"fmt"
	"maps"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// partHeaderMax bounds the size of the line that api.HeaderBatchPart adds to a header.
const partHeaderMax = len(api.HeaderBatchPart + ": 1000 1234567890 1234567890\r\n")

// PartsError is the server's rejection of a transaction that had values in parts. It names the largest of them.
type PartsError struct {
	Key  string
	Size int
	Err  error
}

func (e *PartsError) Error() string { return e.Err.Error() }

func (e *PartsError) Unwrap() error { return e.Err }

// RefusedParts reports whether a PartsError means that the server cannot reassemble values.
func (b *Bucket) RefusedParts(err error) bool {
	return HasCode(err, api.ErrAtomicSequenceMissing.ErrCode) ||
		!b.reportsHistory && HasCode(err, api.ErrAtomicIncomplete.ErrCode, api.ErrMessageExceedsMaximum.ErrCode)
}

// fits reports whether a message is within the size limits of the bucket and of the connection.
func (b *Bucket) fits(m *nats.Msg) bool {
	cfg, message := &b.Info.Config, m.Header.Get(api.HeaderMessage)
	size, free := m.Size()-len(m.Subject), 0
	if cfg.Metadata[api.MetadataAudit] == "true" && message != "" {
		free = len(api.HeaderMessage + ": " + message + "\r\n")
	}
	return int64(size) <= b.Conn().MaxPayload() && (cfg.MaxMsgSize <= 0 || size-free <= int(cfg.MaxMsgSize))
}

// split divides the value of a batch message over several messages. The server reassembles them, and does not count the
// batch headers against the size limits.
func (b *Bucket) split(m *nats.Msg) (parts []*nats.Msg) {
	room := max(1, int(b.Conn().MaxPayload())-(m.Size()-len(m.Subject)-len(m.Data))-partHeaderMax)
	for offset := 0; offset < len(m.Data) || len(parts) == 0; offset += room {
		end := min(offset+room, len(m.Data))
		part := &nats.Msg{Subject: m.Subject, Header: maps.Clone(m.Header), Data: m.Data[offset:end]}
		part.Header.Set(api.HeaderBatchPart, fmt.Sprint(m.Header.Get(header.BatchSequence), " ", offset, " ", len(m.Data)))
		part.Header.Del(header.BatchSequence)
		if end < len(m.Data) {
			part.Header.Del(header.BatchCommit)
		}
		parts = append(parts, part)
	}
	return parts
}
