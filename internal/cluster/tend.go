package cluster

import (
	"errors"
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/repair"
	"github.com/cleatkv/cleat/internal/replica"
)

// tend takes the next step for each replica. It is called every repairEvery.
func (rp *repairer) tend() {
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
			rp.stranded.look(s, time.Now())
		case loss != nil && len(loss.Survivors) < 2: // There are no copies to compare.
			rp.surveyor.forget(s)
		default:
			rp.surveyor.look(s, led)
		}
	}
}

// detect notices that a sound replica has stopped.
func (rp *repairer) detect(s *Stream) {
	l, stopped := s.local.Load(), s.status().Stopped
	if l == nil || stopped == nil || errors.Is(stopped, replica.ErrStopped) || s.health.state() != repair.Sound {
		return
	}
	if p, ok := errors.AsType[*replica.PanicError](stopped); ok {
		rp.host.opts.Logger.Error("Stream is out of service on this server because a command panicked; other streams continue",
			"account", s.Account(), "stream", s.Name(), "error", stopped, "stack", p.Stack,
			"advice", "its files are kept and a restart applies the command again; report this bug, then upgrade the server or delete the stream")
	} else if _, logged := errors.AsType[consistency.Undecided](stopped); !logged {
		s.logger().Error("Stream is out of service on this server; other streams continue",
			"error", stopped, "advice", rp.stores.advice(l, len(s.members())))
	}
	rp.failed(s, l.id, stopped)
	s.c.reconciler.checkKey(s.key) // The start of the server may be waiting for the stream.
}

func (rp *repairer) advance(s *Stream, j *repairJob) {
	if on, _ := s.Assignment().On(rp.host.id.server); on.ID != j.id {
		rp.openAgain(s, j) // It was replaced, and could not be removed then.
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
		rp.tendLogOnly(s, j)
	case j.state == repair.Frozen:
		chosen := s.Assignment().Reformed > frozenOf(s.health.get()).Epoch
		if chosen && j.retry.isDue(time.Now()) && rp.handle(s, repair.Event{Kind: repair.Chosen, Replica: j.id}) == nil {
			s.logger().Info("Replica has every acknowledged write and is now the only member", "replica", j.id)
			rp.resume(s)
		}
	case j.state == repair.Failed && s.rep.Load() == nil && !isLoss(s.health.get().Cause):
		rp.openAgain(s, j) // The disk may have been full.
	}
}
