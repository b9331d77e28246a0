package jetstream

import (
	"sync/atomic"
	"time"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
	"github.com/cleatkv/cleat/internal/jetstream/schedule"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/stream"
)

// schedules runs a stream's message schedules while the local replica is the leader. When a schedule is due, it
// proposes a Raft command that publishes the scheduled message and sets the next due time. See package stream.
type schedules struct {
	h        *hosted
	timer    *delivery.Timer
	inflight atomic.Int64 // commands in flight
}

const (
	schedulesAtOnce   = 256
	scheduleWaitMax   = 5 * time.Second
	scheduleStartWait = 50 * time.Millisecond
)

func newSchedules(h *hosted) part {
	s := &schedules{h: h}
	s.timer = h.svc.delivery.NewTimer(h.stream.Account(), func() {
		if err := s.run(); err != nil {
			h.svc.log.Error("Message schedules stopped on this server", "account", h.stream.Account(), "stream", h.stream.Name(), "error", err)
		}
	})
	return s
}

func (s *schedules) Updated()       { s.look() }
func (s *schedules) LeaderChanged() { s.look() }
func (s *schedules) Applied()       { s.look() }
func (s *schedules) Stop()          { s.timer.Stop() }

// look sets the timer that calls run when the next schedule is due.
func (s *schedules) look() {
	m := s.h.stream.Machine()
	if m == nil || !s.h.stream.Config().AllowMsgSchedules || !s.mayRun() {
		return
	}
	if _, next := m.DueSchedules(0, 0); next != 0 {
		// Due times are on the stream's clock (log time), so convert to the timer's clock. Cap the wait, because the
		// wall clock may jump in the meantime.
		s.timer.Set(s.h.svc.delivery.Now() + min(max(next-s.h.stream.LogTime(), 0), int64(scheduleWaitMax)))
	}
}

// mayRun reports whether this server should run the schedules. They pause during a restore, because a scheduled message
// would take the sequence of a message that is still to be restored. They also pause while the account is suspended.
func (s *schedules) mayRun() bool {
	return s.h.stream.IsLeader() && s.inflight.Load() == 0 && !s.h.stream.Config().Restoring() && s.h.quota.Suspended() == nil
}

// run proposes a Raft command for each message schedule that is due. If it panics, it returns the panic as an error,
// and this stream's schedules stay stopped. The server does not crash, because run parses stored messages and would
// panic again after every restart.
func (s *schedules) run() (panicked error) {
	defer replica.Contain(&panicked)
	m := s.h.stream.Machine()
	if m == nil || !s.mayRun() {
		return nil
	}
	if !s.h.svc.started.Load() { // On a standalone server, a replica can lead before the service knows its cluster.
		s.timer.Set(s.h.svc.delivery.Now() + int64(scheduleStartWait))
		return nil
	}
	now, offset := s.h.stream.LogTime(), s.h.stream.LogOffset()
	all, _ := m.DueSchedules(now, schedulesAtOnce)
	s.inflight.Add(int64(len(all)))
	for _, one := range all {
		c := &stream.Scheduled{Schedule: one}
		msg, ok, err := m.Get(one.Seq)
		if err != nil { // A read error does not end the schedule.
			s.proposed(nil, err)
			continue
		}
		if ok {
			c.Next, c.Fire = schedule.Next(msg.Header, one.At, now, offset), one.At != 0
		}
		if c.Fire {
			c.BytesMax = m.ScheduledSize(one.Seq)
		}
		s.h.stream.Propose(stream.EncodeScheduled(c), cluster.WaiterFunc(s.proposed))
	}
	if len(all) == 0 {
		s.look()
	}
	return nil
}

func (s *schedules) proposed(result any, err error) {
	if r, ok := result.(*stream.Result); ok && err == nil && r.Republish != nil {
		s.h.svc.acks.Republish(s.h.account, r.Republish)
	}
	again := time.Millisecond // More may be due.
	if err != nil {
		again = time.Second // For example, the disk is full.
	}
	if s.inflight.Add(-1) == 0 {
		s.timer.Set(s.h.svc.delivery.Now() + int64(again))
	}
}
