package backup

import (
	"bufio"
	"cmp"
	"encoding/binary"
	"encoding/json"
	"fmt"
	"io"

	"github.com/klauspost/compress/s2"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
)

const (
	magic          = "NATSARC1"
	stateName      = "state.json"
	consumerPrefix = "consumers/"
)

// Consumer is a durable consumer in an archive.
type Consumer struct {
	Config api.ConsumerConfig `json:"config"`
	State  ConsumerState      `json:"state"`
}

// ConsumerState is how far a consumer is: everything at or below the floor is settled, and so is what was delivered above it,
// but for what is pending. Where nothing is said to be pending although the two differ, nobody knows, and all above the
// floor is delivered again after a restore.
type ConsumerState struct {
	Delivered   api.SequenceInfo   `json:"delivered"`
	AckFloor    api.SequenceInfo   `json:"ack_floor"`
	Pending     map[uint64]Pending `json:"pending,omitempty"`     // by the message's sequence
	Redelivered map[uint64]uint64  `json:"redelivered,omitempty"` // how often pending ones were sent after the first time
}

// Pending is a message that was delivered and not acknowledged. The names are nats-server's.
type Pending struct {
	Sequence  uint64 `json:"Sequence"`  // the consumer's, of the first delivery
	Timestamp int64  `json:"Timestamp"` // of the last one, in Unix nanoseconds
}

// Writer writes an archive: the state, the consumers, the messages, in this order.
type Writer struct {
	to  *s2.Writer
	out *bufio.Writer // below to, which writes each deadline separately
	buf []byte
}

// NewWriter begins an archive of a stream in that state, at a time in Unix nanoseconds.
func NewWriter(w io.Writer, state *api.StreamState, at int64) (*Writer, error) {
	return NewLineageWriter(w, state, nil, at)
}

// extension is what this server adds to the state in an archive. Other readers ignore it.
type extension struct {
	Lineage *api.Lineage `json:"cleat_lineage,omitempty"`
}

// NewLineageWriter is NewWriter for a stream whose lineage is known.
func NewLineageWriter(w io.Writer, state *api.StreamState, l *api.Lineage, at int64) (*Writer, error) {
	out := bufio.NewWriter(struct{ io.Writer }{w}) // If w is a bufio.Writer, flushing it is up to the caller.
	a := &Writer{to: s2.NewWriter(out, s2.WriterConcurrency(1)), out: out}
	if _, err := io.WriteString(a.to, magic); err != nil {
		return nil, err
	}
	return a, a.json(stateName, struct {
		*api.StreamState
		extension
	}{state, extension{l}}, at)
}

// Consumer adds a consumer.
func (a *Writer) Consumer(c *Consumer, at int64) error {
	return a.json(consumerPrefix+c.Config.Name, c, at)
}

func (a *Writer) json(name string, what any, at int64) error {
	b, err := json.Marshal(what)
	if err != nil {
		return fmt.Errorf("backup: encode %s: %w", name, err)
	}
	return a.entry(name, at, 0, nil, b)
}

// Message adds a message, whose Expires must be a result of RecordDeadline.
func (a *Writer) Message(m *storage.Message) error {
	if m.Expires != 0 {
		if err := a.deadline(m.Seq, m.Expires); err != nil {
			return err
		}
	}
	return a.entry(m.Subject, m.Time, m.Seq, m.Header, m.Data)
}

func (a *Writer) entry(name string, at int64, seq uint64, header, data []byte) error {
	b := binary.AppendUvarint(a.buf[:0], uint64(len(name)))
	b = binary.AppendVarint(b, at)
	b = binary.AppendUvarint(b, seq)
	b = binary.AppendUvarint(b, uint64(len(header)))
	b = binary.AppendUvarint(b, uint64(len(data)))
	b = append(b, name...)
	b = append(b, header...)
	a.buf = append(b, data...)
	_, err := a.to.Write(a.buf)
	return err
}

// KeepAlive flushes the writer and adds a block that readers skip. The output therefore grows even if no entry was
// added, which keeps a restore from timing out.
func (a *Writer) KeepAlive() error {
	if err := a.to.Flush(); err != nil {
		return err
	}
	return cmp.Or(a.to.AddSkippableBlock(0x80, []byte{0}), a.out.Flush())
}

// Close ends the archive. It does not close what it is written to.
func (a *Writer) Close() error {
	if err := a.entry("", 0, 0, nil, nil); err != nil {
		return err
	}
	return cmp.Or(a.to.Close(), a.out.Flush())
}
