package ingest

import (
	"strings"
	"testing"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/header"
)

func TestCheckSchedule(t *testing.T) {
	cfg := &api.StreamConfig{Subjects: []string{"a.>"}, AllowMsgTTL: true, AllowMsgSchedules: true}
	g := new(Handler)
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
		m := &broker.Msg{Subject: "a.own", Header: []byte("NATS/1.0\r\n" + strings.ReplaceAll(c.header, "|", "\r\n") + "\r\n\r\n")}
		code := uint16(0)
		if _, _, refused := g.admit(m, cfg); refused != nil {
			code = refused.ErrCode
		}
		if code != c.code {
			t.Errorf("%s: %d, want %d", c.header, code, c.code)
		}
	}
}

func TestUnknownMarkerIsRefusedInBuckets(t *testing.T) {
	for lines, unknown := range map[string]bool{
		"Nats-Marker-Reason: Other":                       true,
		"Nats-Marker-Reason: maxage":                      true,
		"KV-Operation: PUT\r\nNats-Marker-Reason: MaxAge": true,
		"Nats-Batch-Id: b\r\nNats-Marker-Reason: Other":   true,
		"Nats-Marker-Reason: MaxAge":                      false,
		"Nats-Marker-Reason: Remove":                      false,
		"KV-Operation: DEL\r\nNats-Marker-Reason: Other":  false,
	} {
		for _, bucket := range []bool{true, false} {
			m := &broker.Msg{Subject: "$KV.b.k", Header: []byte(header.Line + lines + "\r\n\r\n")}
			if _, _, refused := (&Handler{bucket: bucket}).admit(m, new(api.StreamConfig)); (refused != nil) != (unknown && bucket) {
				t.Errorf("%q, bucket %v: error %v", lines, bucket, refused)
			}
		}
	}
}
