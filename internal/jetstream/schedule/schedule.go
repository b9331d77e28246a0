// Package schedule parses the timing of a message schedule and computes its due times. Admission uses it to validate a
// schedule, and the stream's leader to run it.
package schedule

import (
	"math"
	"strings"
	"time"

	"github.com/robfig/cron/v3"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
)

// Validate checks the pattern and the time zone in the header of a schedule.
func Validate(header []byte) *api.Error {
	_, refused := parse(header)
	return refused
}

// Next is like nextOf, but at, now and the result are on the stream's clock (log time), which is ahead of the
// wall clock by offset. It converts them because schedule patterns refer to the wall clock.
func Next(header []byte, at, now int64, offset time.Duration) int64 {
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
	p, refused := parse(header)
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

func parse(block []byte) (p pattern, refused *api.Error) {
	text := string(header.Get(block, header.Schedule))
	zone := header.Get(block, header.ScheduleTimeZone)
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
