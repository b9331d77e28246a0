package jetstream

import (
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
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

func TestCheckSchedule(t *testing.T) {
	cfg := &api.StreamConfig{Subjects: []string{"a.>"}, AllowMsgTTL: true, AllowMsgSchedules: true}
	g := &ingest{h: &hosted{svc: new(Service)}}
	const good = "Nats-Schedule: @hourly|Nats-Schedule-Target: a.t"
	for _, c := range []struct {
		header string
		code   uint16
	}{
		{good, 0},
		{good + "|Nats-Schedule-Source: a.s|Nats-Schedule-TTL: 5s|Nats-Schedule-Rollup: sub|Nats-Schedule-Time-Zone: Asia/Tokyo", 0},
		{"Nats-Schedule: @every 1ms|Nats-Schedule-Target: a.t", 10189},
		{"Nats-Schedule: 0 0 0 30 2 *|Nats-Schedule-Target: a.t", 10189},
		{"Nats-Schedule: @every 5s|Nats-Schedule-Target: a.t|Nats-Schedule-Time-Zone: Asia/Tokyo", 10189},
		{"Nats-Schedule: TZ=Asia/Tokyo @hourly|Nats-Schedule-Target: a.t", 10189},
		{"Nats-Schedule: @hourly", 10190},
		{"Nats-Schedule: @hourly|Nats-Schedule-Target: a.own", 10190},
		{"Nats-Schedule: @hourly|Nats-Schedule-Target: b.t", 10190},
		{"Nats-Schedule: @hourly|Nats-Schedule-Target: a.*", 10190},
		{good + "|Nats-Schedule-TTL: x", 10191},
		{good + "|Nats-Schedule-Rollup: all", 10192},
		{good + "|Nats-Rollup: all", 10192},
		{good + "|Nats-Schedule-Source: a.t", 10203},
		{good + "|Nats-Schedule-Time-Zone: Nowhere", 10223},
		{"Nats-Schedule-Next: purge|Nats-Scheduler: a.x", 0},
		{"Nats-Schedule-Next: 2026-01-01T00:00:00Z|Nats-Scheduler: a.x", 10212},
		{"Nats-Schedule-Next: purge", 10212},
	} {
		m := &broker.Msg{Subject: "a.own", Header: scheduleHeader(c.header)}
		code := uint16(0)
		if _, _, refused := g.admit(m, cfg); refused != nil {
			code = refused.ErrCode
		}
		if code != c.code {
			t.Errorf("%s: %d, want %d", c.header, code, c.code)
		}
	}
}
