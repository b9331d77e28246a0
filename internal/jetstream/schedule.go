package jetstream

import (
	"math"
	"strings"
	"sync/atomic"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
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
	bounded := s.h.svc.cluster.Understands(meta.FormatAdmission)
	for _, one := range all {
		c := &stream.Scheduled{Schedule: one}
		msg, ok, err := m.Get(one.Seq)
		if err != nil { // A read error does not end the schedule.
			s.proposed(nil, err)
			continue
		}
		if ok {
			c.Next, c.Fire = nextInLogTime(msg.Header, one.At, now, offset), one.At != 0
		}
		if c.Fire && bounded {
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
		s.h.svc.replies.republish(s.h.account, r.Republish)
	}
	again := time.Millisecond // More may be due.
	if err != nil {
		again = time.Second // For example, the disk is full.
	}
	if s.inflight.Add(-1) == 0 {
		s.timer.Set(s.h.svc.delivery.Now() + int64(again))
	}
}

// nextInLogTime is like nextOf, but at, now and the result are on the stream's clock (log time), which is ahead of the
// wall clock by offset. It converts them because schedule patterns refer to the wall clock.
func nextInLogTime(header []byte, at, now int64, offset time.Duration) int64 {
	if at != 0 {
		at = max(at-int64(offset), 1)
	}
	if next := nextOf(header, at, now-int64(offset)); next != 0 {
		return later(next, offset)
	}
	return 0
}

// nextOf returns a schedule's next due time. The at parameter is its previous due time, or 0 if it has never run. The
// result is 0 if the schedule will not run again. Several occurrences that were missed during downtime result in one
// run.
func nextOf(header []byte, at, now int64) int64 {
	p, refused := parseSchedule(header)
	switch {
	case refused != nil:
		return 0
	case p.cron == nil && p.every == 0: // The zero time is a valid value of once.
		if at != 0 {
			return 0
		}
		return max(api.Nanos(p.once), 1)
	case p.every > 0:
		if next := later(at, p.every); at != 0 && next > now {
			return next
		}
		return later(now, p.every)
	}
	next := p.cron.Next(time.Unix(0, max(at, now)).In(p.zone))
	if next.IsZero() {
		return 0
	}
	return api.Nanos(next)
}

// later adds a duration to a time, and saturates instead of overflowing.
func later(at int64, by time.Duration) int64 {
	if at > math.MaxInt64-int64(by) {
		return math.MaxInt64
	}
	return at + int64(by)
}

// pattern is the parsed timing of a schedule.
type pattern struct {
	once  time.Time
	every time.Duration
	cron  cron.Schedule
	zone  *time.Location
}

var cronPatterns = cron.NewParser(cron.Second | cron.Minute | cron.Hour | cron.Dom | cron.Month | cron.Dow | cron.Descriptor)

func parseSchedule(header []byte) (p pattern, refused *api.Error) {
	text := string(stream.HeaderValue(header, stream.HdrSchedule))
	zone := stream.HeaderValue(header, stream.HdrScheduleTimeZone)
	p.zone = time.UTC
	var err error
	if zone != nil {
		if p.zone, err = time.LoadLocation(string(zone)); err != nil || len(zone) == 0 || string(zone) == "Local" {
			return p, api.ErrScheduleTimeZoneInvalid
		}
	}
	if after, ok := strings.CutPrefix(text, "@at "); ok {
		p.once, err = time.Parse(time.RFC3339, after)
	} else if after, ok := strings.CutPrefix(text, "@every "); ok {
		p.every, err = time.ParseDuration(after)
		if p.every < time.Second {
			return p, api.ErrSchedulePatternInvalid
		}
	} else if strings.HasPrefix(text, "TZ=") || strings.HasPrefix(text, "CRON_TZ=") { // The time zone belongs in its own header.
		return p, api.ErrSchedulePatternInvalid
	} else {
		p.cron, err = cronPatterns.Parse(text)
		if err == nil && p.cron.Next(time.Now()).IsZero() {
			return p, api.ErrSchedulePatternInvalid // Such as the 30th of February.
		}
	}
	if err != nil || p.cron == nil && zone != nil {
		return p, api.ErrSchedulePatternInvalid
	}
	return p, nil
}
