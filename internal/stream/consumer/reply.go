package consumer

import (
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/storage"
)

// replyEncoder builds the reply subjects of deliveries, from which clients read a message's metadata:
//
//	$JS.ACK.<stream>.<consumer>.<deliveries>.<stream sequence>.<consumer sequence>.<time>.<pending>
//
// Each Turn (one run of a delivery worker) has one encoder, and delivers the same changes to many watchers in a row.
// The encoder therefore caches the tokens that those reply subjects share, and allocates the subjects in blocks.
type replyEncoder struct {
	scratch []byte
	block   strings.Builder // only appended to, so its substrings stay valid
	recent  [32]encodedChange
}

const replyBlockBytes = 2 << 10

// encodedChange caches a message's stream sequence and timestamp as reply subject tokens, each with a dot on both
// sides.
type encodedChange struct {
	seq               uint64
	time              int64
	seqText, timeText []byte
}

func (e *replyEncoder) encode(prefix string, m *storage.Message, count int, consumerSeq, pending uint64) string {
	c := &e.recent[m.Seq%uint64(len(e.recent))]
	if c.seq != m.Seq || c.time != m.Time {
		c.seq, c.time = m.Seq, m.Time
		c.seqText = append(strconv.AppendUint(append(c.seqText[:0], '.'), m.Seq, 10), '.')
		c.timeText = append(strconv.AppendInt(append(c.timeText[:0], '.'), m.Time, 10), '.')
	}
	b := append(e.scratch[:0], prefix...)
	b = append(strconv.AppendInt(b, int64(count), 10), c.seqText...)
	b = append(strconv.AppendUint(b, consumerSeq, 10), c.timeText...)
	b = strconv.AppendUint(b, pending, 10)
	e.scratch = b

	if e.block.Cap()-e.block.Len() < len(b) {
		e.block.Reset()
		e.block.Grow(replyBlockBytes)
	}
	start := e.block.Len()
	e.block.Write(b)
	return e.block.String()[start:]
}
