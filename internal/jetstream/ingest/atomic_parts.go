package ingest

import (
	"strconv"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/stream"
)

// The headers that make a message part of an atomic batch count against max_payload and max_msg_size, so a value close
// to either limit does not fit in one batch message. Such a value is sent in parts (api.HeaderBatchPart), reassembled,
// and stored without the batch headers (stream.KindBareBatch). The limits then apply to the reassembled message, as
// they would to a plain put.

// position is the place of a message in its batch.
type position struct {
	member       uint64
	part         bool
	offset, size uint64 // of a part, and of the value that it belongs to
}

// positionOf parses the header that numbers a batch message.
func positionOf(block []byte) (at position, _ *api.Error) {
	part := header.Get(block, api.HeaderBatchPart)
	if sequence := header.Get(block, header.BatchSequence); sequence != nil || part == nil {
		var err error
		if at.member, err = strconv.ParseUint(string(sequence), 10, 64); err != nil {
			return at, api.ErrAtomicSequenceMissing
		}
		return at, nil
	}
	fields := strings.Fields(string(part))
	at.part = len(fields) == 3
	for i, n := range []*uint64{&at.member, &at.offset, &at.size} {
		if at.part {
			var err error
			*n, err = strconv.ParseUint(fields[i], 10, 32)
			at.part = err == nil
		}
	}
	if !at.part {
		return at, api.ErrBatchPartInvalid.With(api.HeaderBatchPart + " must be SEQUENCE OFFSET SIZE")
	}
	return at, nil
}

// joined is a batch message whose value is too large to send at once, and is being reassembled from its parts.
type joined struct {
	subject string // "" if there is none
	size    uint64
	data    []byte
}

// expects reports whether a message with the given subject and position is the next part of the value being
// reassembled.
func (j *joined) expects(subject string, at position) bool {
	if j.subject == "" {
		return at.offset == 0
	}
	return at.part && subject == j.subject && at.size == j.size && at.offset == uint64(len(j.data))
}

// checkPart validates a batch message that carries one part of a value that is too large for a single message.
func (b *atomicBatches) checkPart(m *broker.Msg, at position, commit string) *api.Error {
	limit := len(m.Header) + len(m.Data)
	if own := b.h.opts.PayloadMax; own != nil {
		limit = max(limit, own()) // The limit of a relayed message's sender is not known.
	}
	if m.Client != nil && m.Client.PayloadMax() != 0 {
		limit = m.Client.PayloadMax()
	}
	switch end := at.offset + uint64(len(m.Data)); {
	case end > at.size:
		return api.ErrBatchPartInvalid.With("this part of a split value extends past the value's declared size")
	case commit != "" && end < at.size:
		return api.ErrBatchPartInvalid.With("only the last part of a split value can commit the batch")
	case at.size+uint64(stream.BareHeaderBytes(bareHeader(m.Header), b.h.stream.Config().Audits())) > uint64(limit):
		return api.ErrMessageExceedsMaximum
	}
	return nil
}

// addPart buffers one part of a large value. The last part completes the message and supplies its header.
func (b *atomicBatch) addPart(m *broker.Msg, at position) {
	j := &b.joining
	j.subject, j.size, j.data = m.Subject, at.size, append(j.data, m.Data...)
	if uint64(len(j.data)) == j.size {
		b.members++
		b.body.add(m.Subject, bareHeader(m.Header), j.data)
		b.bare = true
		*j = joined{}
	}
}

// bareHeader returns a message's header without the fields that only control the atomic batch, such as its id.
func bareHeader(block []byte) []byte {
	for _, name := range []string{header.BatchID, header.BatchCommit, api.HeaderBatchPart, api.RequiredLevelHeader} {
		block = header.Remove(block, name)
	}
	return block
}

// command returns the command that stores the batch, given the messages that were on disk.
func (b *atomicBatch) command(first []byte) []byte {
	pieces := b.body.pieces
	if len(first) > 0 {
		pieces = append([][]byte{first}, pieces...)
	}
	if b.txn {
		return stream.EncodeTxn(b.checks.pieces, pieces)
	}
	if b.bare {
		return stream.EncodeBareBatch(pieces...)
	}
	return stream.EncodeBatch(pieces...)
}
