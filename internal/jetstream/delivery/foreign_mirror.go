package delivery

import (
	"fmt"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
	"github.com/cleatkv/cleat/internal/stream/consumer"
)

// A mirror on nats-server records each revision that it skips, in memory or in its Raft log, while it holds the stream's
// lock. A revision jump would hang or crash that server. Its request does not show how it stores the mirror, so no such
// mirror may cross a large jump (ADR 56).

// harmfulJump is the smallest jump that is refused. A server on its own passes it in under a second.
const harmfulJump = 10_000_000

// foreignAckWait is what nats-server sets on the consumers of its mirrors and sources. cleat sets none.
const foreignAckWait = 22 * time.Hour

// feedsForeignMirror reports whether a consumer is that of a mirror on nats-server. Its deliver subject is PREFIX.M.ID.
func feedsForeignMirror(cfg *api.ConsumerConfig) bool {
	prefix := cfg.DeliverSubject[:max(strings.LastIndexByte(cfg.DeliverSubject, '.'), 0)]
	return cfg.Direct && cfg.AckWait == foreignAckWait && strings.HasSuffix(prefix, ".M")
}

// jumpAhead returns the end of a harmful jump that a mirror would cross, or 0. The mirror's consumer starts at start, but a
// mirror that names a revision also skips those before the start.
func jumpAhead(source *stream.Stream, cfg *api.ConsumerConfig, start consumer.Start) uint64 {
	if cfg.DeliverPolicy == api.DeliverByStartSequence {
		return source.JumpAfter(cfg.OptStartSeq, harmfulJump)
	}
	return source.JumpAfter(start.Seq, harmfulJump)
}

// refuseForeignMirror returns an error if the consumer would lead a mirror on nats-server across a jump.
func (s *Set) refuseForeignMirror(source *stream.Stream, cfg *api.ConsumerConfig) *api.Error {
	if !feedsForeignMirror(cfg) {
		return nil
	}
	var start consumer.Start
	if source.View(func(r storage.Reader) { start = consumer.StartOf(r, cfg) }) != nil {
		return api.ErrUnavailable
	}
	end := jumpAhead(source, cfg, start)
	if end == 0 {
		return nil
	}
	remedy := "recreate the mirror, or use a source"
	if source.State().FirstSeq <= end {
		remedy = fmt.Sprintf("use a source, or recreate the mirror with opt_start_seq %d, which omits the keys that were last written before the jump", end+1)
	}
	now := s.sched.clock.now()
	if last := s.jumpLogged.Load(); (last == 0 || now-last > int64(time.Minute)) && s.jumpLogged.CompareAndSwap(last, now) {
		s.svc.opts.Logger.Warn("Refused a mirror on nats-server, because a revision jump would hang that server",
			"account", s.group.Account(), "stream", s.group.Name(), "consumer", cfg.Name, "revision", end, "remedy", remedy)
	}
	return api.ErrInvalidPolicy.With(fmt.Sprintf("the origin's revision has jumped to %d, which would hang a mirror on nats-server; %s", end, remedy))
}

// facesJump reports whether a running consumer must end, because a jump has happened since its creation. Its mirror then
// asks for a new one, and is refused. c.mu is held.
func (c *Consumer) facesJump() bool {
	if !c.foreignMirror {
		return false
	}
	start, _ := c.machine.Progress()
	return jumpAhead(c.source, c.machine.Config(), start) != 0
}
