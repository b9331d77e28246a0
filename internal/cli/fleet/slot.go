package fleet

import (
	"context"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/natskv"
)

// slot is a key of a host that may be unable to read it. Every write has a condition, because one that has timed out
// may still arrive, and must not replace a later report.
type slot struct {
	key      string
	value    []byte // of the last confirmed write; nil if unknown
	revision uint64
}

// write replaces the key's value.
func (s *slot) write(ctx context.Context, b *natskv.Bucket, value []byte, header nats.Header) error {
	const conflictsMax = 10 // Clones write the same key.
	s.value = nil
	for conflicts := 0; ; conflicts++ {
		revision, err := b.Write(ctx, &natskv.Entry{Key: s.key, Value: value, Header: header}, &s.revision)
		if err == nil {
			s.value, s.revision = value, revision
		}
		if !natskv.WrongRevision(err) {
			return err
		}
		if conflicts == conflictsMax {
			return errContended
		}
		if revision, err = b.ProbeRevision(ctx, s.key); err != nil {
			return err
		}
		s.revision = revision
	}
}

var errContended = &natskv.Kind{Class: natskv.ClassBusy, Text: "other exports with the same host name and path keep replacing the report"}

// create writes a value only if the key has none.
func (s *slot) create(ctx context.Context, b *natskv.Bucket, value []byte) (created bool, err error) {
	var revision uint64
	if b.ReportsEpoch() {
		absent := nats.Header{jetstream.ExpectedLastSubjSeqHeader: {api.Absent}}
		revision, err = b.Write(ctx, &natskv.Entry{Key: s.key, Value: value, Header: absent}, nil)
	}
	if !b.ReportsEpoch() || natskv.HasCode(err, api.ErrConditionInvalid.ErrCode) {
		revision, err = createByReading(ctx, b, &natskv.Entry{Key: s.key, Value: value})
	}
	if natskv.WrongRevision(err) {
		return false, nil
	}
	if err == nil {
		s.value, s.revision = value, revision
	}
	return err == nil, err
}

// createByReading is for servers without api.Absent. There, only a user who may read the key can replace its marker.
func createByReading(ctx context.Context, b *natskv.Bucket, e *natskv.Entry) (uint64, error) {
	revision, err := b.Write(ctx, e, new(uint64))
	if natskv.WrongRevision(err) {
		if last, failed := b.Last(ctx, e.Key); failed == nil && !last.Exists() {
			return b.Write(ctx, e, &last.Revision)
		}
	}
	return revision, err
}
