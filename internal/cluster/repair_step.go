package cluster

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
)

// tick takes the next repair step for each replica. It is called every repairEvery.
func (rp *repairer) tick() {
	rp.rebuildOutgrown(time.Now())
	for _, s := range rp.registry.Streams() {
		rp.detect(s)
		var led time.Time
		if j := rp.job(s); j != nil {
			rp.advance(s, j)
			led = j.led
		}
		s.health.catchUp.review(s.rep.Load())
		loss := s.Loss()
		s.health.loss.update(s, loss, time.Now())
		switch {
		case storeOf(s.Config()) == storeMemory:
			rp.stranded.check(s, time.Now())
		case loss != nil && len(loss.Survivors) < 2: // There are no copies to compare.
			rp.diagnoser.forget(s)
		default:
			rp.diagnoser.check(s, led)
			rp.resumeRestored(s)
		}
	}
}

// detect starts handling a previously healthy replica that has stopped.
func (rp *repairer) detect(s *Stream) {
	l, stopped := s.local.Load(), s.status().Stopped
	if l == nil || stopped == nil || errors.Is(stopped, replica.ErrStopped) || s.health.state() != repair.Sound {
		return
	}
	if p, ok := errors.AsType[*replica.PanicError](stopped); ok {
		rp.host.Options.Logger.Error("Stream is out of service on this server because a command panicked; other streams continue",
			"account", s.Account(), "stream", s.Name(), "error", stopped, "stack", p.Stack,
			"advice", "its files are kept and a restart applies the command again; report this bug, then upgrade the server")
	} else if _, logged := errors.AsType[consistency.Undecided](stopped); !logged {
		s.logger().Error("Stream is out of service on this server; other streams continue",
			"error", stopped, "advice", rp.stores.advice(l, len(s.members())))
	}
	rp.failed(s, l.id, stopped)
	s.c.reconciler.checkKey(s.key) // The start of the server may be waiting for the stream.
}

func (rp *repairer) advance(s *Stream, j *repairJob) {
	if on, _ := s.Assignment().On(rp.host.ServerID()); on.ID != j.id {
		rp.retryOpen(s, j) // It was replaced, but could not be removed at the time.
		return
	}
	established := rp.handle(s, repair.Event{Kind: repair.Tick}) == nil
	switch {
	case j.state.NeedsLog():
		if j.state == repair.Suspect && j.log == nil && established {
			rp.beginRepair(s, j)
		}
		rp.askMembers(s, j)
		rp.replace(s, j)
	case !established:
	case j.state == repair.LogOnly:
		rp.advanceLogOnly(s, j)
	case j.state == repair.Frozen:
		chosen := s.Assignment().Reformed > frozenOf(s.health.get()).Epoch
		if chosen && j.retry.isDue(time.Now()) && rp.handle(s, repair.Event{Kind: repair.Chosen, Replica: j.id}) == nil {
			s.logger().Info("Recovered from a loss of quorum; this replica has every acknowledged write and is now the stream's only member", "replica", j.id)
			rp.resume(s)
		}
	case j.state == repair.Failed && s.rep.Load() == nil && !isLoss(s.health.get().Cause):
		rp.retryOpen(s, j) // The disk may have been full.
	}
}
