package stream

import (
	"encoding/json"
	"sync/atomic"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/fields"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// Auxiliary state is the replicated state that can grow while the stream's messages do not: message ids, leases,
// schedules, consumer configurations and source positions. This file measures it for quotas. Nothing in it affects how
// a command is applied.

// The bytes that one record counts as, in addition to its text.
const (
	// idOverhead is less than the overhead of a message with a Nats-Msg-Id, so the ids of messages that are still
	// stored never count as more than those messages.
	idOverhead       = 48
	leaseOverhead    = 512
	scheduleOverhead = 128
	consumerOverhead = 1024
	positionOverhead = 128
)

// AuxiliaryBytes returns the size of the state that the stream keeps besides its messages: message ids, leases,
// schedules, consumers and source positions. The exported methods in this file are safe for concurrent use.
func (s *Stream) AuxiliaryBytes() int64 {
	return s.dedup.bytes.Load() + int64(s.leases.Len())*leaseOverhead + s.schedules.bytes.Load() +
		s.sizes.consumers.Load() + s.sizes.positions.Load() + s.locks.bytes.Load() + s.locks.final.size()*finalIDOverhead +
		s.skipped.size()*positionOverhead
}

// AuxiliaryGrowth estimates how much a command adds to AuxiliaryBytes. A record that already exists adds nothing, so an
// account that is over its quota can still resend a duplicate, replace a schedule or repeat the creation of a consumer.
// cfg is the newest configuration, which the stream may not have applied yet.
func (s *Stream) AuxiliaryGrowth(p *Proposal, cfg *api.StreamConfig) (bytes int64) {
	if len(p.Encoded) == 0 {
		return s.messageGrowth(Message{p.Subject, p.Header, nil}, cfg)
	}
	row := &kinds[p.Kind()]
	if row.unsized {
		return 0
	}
	if row.auxiliary != nil {
		bytes = row.auxiliary(s, p.Encoded[1:], cfg)
	}
	p.EachMessage(func(m Message) bool {
		bytes += s.messageGrowth(m, cfg)
		return true
	})
	return bytes
}

func (s *Stream) messageGrowth(m Message, cfg *api.StreamConfig) (bytes int64) {
	if len(m.Header) == 0 {
		return 0
	}
	var h header.Parsed
	h.Parse(header.WithoutStatus(m.Header))
	if len(h.MsgID) > 0 && cfg.DuplicateWindow > 0 && !s.dedup.has(h.MsgID) {
		bytes += idBytes(len(h.MsgID))
	}
	if len(h.Schedule) > 0 && cfg.AllowMsgSchedules {
		// A transform may choose another subject when the command is applied.
		if name := s.StoredName(m.Subject); cfg.SubjectTransform != nil || s.schedules.get(name).Seq == 0 {
			bytes += scheduleBytes(name)
		}
	}
	return bytes
}

func leaseGrowth(*Stream, []byte, *api.StreamConfig) int64 { return leaseOverhead }

func sourceGrowth(s *Stream, body []byte, _ *api.StreamConfig) int64 {
	d := fields.Reader{B: body}
	return s.positionGrowth(string(d.Bytes()))
}

func mirrorGrowth(s *Stream, _ []byte, cfg *api.StreamConfig) int64 {
	if cfg.Mirror == nil {
		return 0
	}
	return s.positionGrowth(cfg.Mirror.Key())
}

func consumerGrowth(s *Stream, body []byte, _ *api.StreamConfig) int64 {
	var c consumer.Create
	if json.Unmarshal(body, &c) != nil {
		return 0 // It is refused when it is applied.
	}
	bytes := consumerBytes(&c.Config)
	if old, ok := s.consumers.Get(c.Config.Name); ok {
		bytes -= consumerBytes(&old.Config)
	}
	return max(0, bytes)
}

func (s *Stream) positionGrowth(source string) int64 {
	if _, ok := s.engine.Aux(auxSource + source); ok {
		return 0
	}
	return positionBytes(source)
}

// HasExpiredIDs reports whether the stream holds message ids that had left the duplicate window at the given log time.
// Applying any command drops them.
func (s *Stream) HasExpiredIDs(now int64) bool {
	oldest, cfg := s.dedup.oldest.Load(), s.Config()
	return s.dedup.bytes.Load() > 0 && cfg != nil && oldest <= now-int64(cfg.DuplicateWindow)
}

// HasSchedules reports whether the stream has any schedule.
func (s *Stream) HasSchedules() bool { return s.schedules.bytes.Load() > 0 }

// OrphanedSchedules returns the schedules whose message has been removed. Such a schedule publishes nothing, but stays
// until it is due or a Scheduled command ends it. The call takes one lookup per schedule.
func (s *Stream) OrphanedSchedules() (orphans []Schedule) {
	for _, c := range s.schedules.list() {
		// The index is updated after the commit, so the message of a listed schedule has been stored.
		if at, _, ok := s.engine.NextSeq(nil, c.Seq); !ok || at != c.Seq {
			orphans = append(orphans, c)
		}
	}
	if s.engine.Err() != nil {
		return nil // A message that could not be read is not one that is missing.
	}
	return orphans
}

func idBytes(length int) int64           { return int64(idOverhead + length) }
func scheduleBytes(subject string) int64 { return int64(scheduleOverhead + len(subject)) }
func positionBytes(source string) int64  { return int64(positionOverhead + len(source)) }

func consumerBytes(c *api.ConsumerConfig) int64 { return consumerOverhead + c.VariableBytes() }

// recordSizes holds the sizes of the consumer configurations and source positions. The stream's owner changes it, and
// any goroutine may read the totals.
type recordSizes struct {
	consumers, positions atomic.Int64
	byConsumer           map[string]int64
}

func (z *recordSizes) load(r storage.Reader, consumers *consumer.Registry) {
	var ofConsumers, ofPositions int64
	z.byConsumer = make(map[string]int64)
	for _, e := range consumers.List() {
		z.byConsumer[e.Name()] = consumerBytes(&e.Config)
		ofConsumers += z.byConsumer[e.Name()]
	}
	r.AuxRange(auxSource, func(key string, _ []byte) bool {
		ofPositions += positionBytes(key[len(auxSource):])
		return true
	})
	z.consumers.Store(ofConsumers)
	z.positions.Store(ofPositions)
}

func (z *recordSizes) setConsumer(e *consumer.Entry) {
	bytes := consumerBytes(&e.Config)
	z.consumers.Add(bytes - z.byConsumer[e.Name()])
	z.byConsumer[e.Name()] = bytes
}

func (z *recordSizes) dropConsumer(name string) {
	z.consumers.Add(-z.byConsumer[name])
	delete(z.byConsumer, name)
}
