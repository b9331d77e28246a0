package schedule

import (
	"strings"
	"testing"
	"time"
)

func scheduleHeader(lines string) []byte {
	return []byte("NATS/1.0\r\n" + strings.ReplaceAll(lines, "|", "\r\n") + "\r\n\r\n")
}

func TestNextOfSchedule(t *testing.T) {
	at := func(s string) int64 {
		if s == "" {
			return 0
		}
		when, err := time.Parse(time.RFC3339, s)
		if err != nil {
			t.Fatal(err)
		}
		return when.UnixNano()
	}
	for _, c := range []struct{ what, due, now, next string }{
		{"@at 2026-01-01T00:00:00Z", "", "2026-05-05T05:05:05Z", "2026-01-01T00:00:00Z"}, // A missed occurrence runs once.
		{"@at 0001-01-01T00:00:00Z", "", "2026-05-05T05:05:05Z", "1970-01-01T00:00:00.000000001Z"},
		{"@at 2026-01-01T00:00:00Z", "2026-01-01T00:00:00Z", "2026-01-01T00:00:01Z", ""},
		{"@at 9999-12-31T00:00:00Z", "", "2026-05-05T05:05:05Z", "2262-04-11T23:47:16.854775807Z"}, // The largest representable time.
		{"@every 2562047h", "", "2026-01-01T00:00:00Z", "2262-04-11T23:47:16.854775807Z"},
		{"@every 2562047h", "2026-01-01T00:00:00Z", "2026-01-01T00:00:01Z", "2262-04-11T23:47:16.854775807Z"},
		{"@every 90s", "", "2026-01-01T00:00:00Z", "2026-01-01T00:01:30Z"},
		{"@every 90s", "2026-01-01T00:01:30Z", "2026-01-01T00:01:31Z", "2026-01-01T00:03:00Z"},
		{"@every 90s", "2026-01-01T00:01:30Z", "2026-01-01T09:00:00Z", "2026-01-01T09:01:30Z"},
		{"@hourly", "", "2026-01-01T00:10:00Z", "2026-01-01T01:00:00Z"},
		{"0 30 9 * * *", "2026-01-01T09:30:00Z", "2026-01-01T09:30:01Z", "2026-01-02T09:30:00Z"},
		{"0 30 9 * * *|Nats-Schedule-Time-Zone: Europe/Berlin", "", "2026-03-28T12:00:00Z", "2026-03-29T07:30:00Z"}, // Summer time begins that night.
	} {
		if got := nextOf(scheduleHeader("Nats-Schedule: "+c.what), at(c.due), at(c.now)); got != at(c.next) {
			t.Errorf("%s, due %s, at %s: %s, want %s", c.what, c.due, c.now, time.Unix(0, got).UTC(), c.next)
		}
	}
}
