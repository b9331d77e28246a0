package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/jetstream/schedule"
	"github.com/cleatkv/cleat/internal/stream"
)

// The fake clock stands still after the restart, so no tick expires anything: each request has to do that itself.
func TestNothingExpiredIsSeenAfterRestart(t *testing.T) {
	for _, c := range []struct{ name, subject, header, body, want string }{
		{"get", "$JS.API.DIRECT.GET.KV_b.$KV.b.token", "", "", "404"},
		{"stale get", "$JS.API.DIRECT.GET.KV_b.$KV.b.token", "Cleat-Reads: stale", "", "404"},
		{"list", "$JS.API.DIRECT.GET.KV_b", "", `{"multi_last":["$KV.b.token"]}`, "404"},
		{"message get", "$JS.API.STREAM.MSG.GET.KV_b", "", `{"last_by_subj":"$KV.b.token"}`, `"err_code":10037`},
		{"info", "$JS.API.STREAM.INFO.KV_b", "", "", `"messages":0`},
		{"watch", "$JS.API.CONSUMER.CREATE.KV_b.w", "", `{"stream_name":"KV_b","config":{"name":"w","ack_policy":"none"}}`, `"num_pending":0`},
		{"update", "$KV.b.token", fmt.Sprint("Nats-Expected-Last-Subject-Sequence: ", stream.ExpireMax+2), "x", `wrong last sequence: 0`},
	} {
		t.Run(c.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, nil)
				s.create(`{"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"allow_direct":true,"max_age":10000000000}`)
				for i := range stream.ExpireMax + 1 {
					s.account.Publish(nil, fmt.Sprint("$KV.b.", i), "", nil, nil)
				}
				s.request("$KV.b.token", "", "secret")
				time.Sleep(time.Second)
				s.close()
				time.Sleep(time.Minute)
				s.open()
				if m := s.request(c.subject, c.header, c.body); !strings.Contains(m.header+m.data, c.want) {
					t.Errorf("got %v, want %s", m, c.want)
				}
			})
		})
	}
}

func TestSchedulesKeepTheirTimesUnderAnOffset(t *testing.T) {
	const year = 365 * 24 * time.Hour
	wall := time.Date(2026, 1, 1, 0, 10, 0, 0, time.UTC)
	now := wall.Add(year).UnixNano()
	for pattern, wait := range map[string]time.Duration{"@every 90s": 90 * time.Second, "@hourly": 50 * time.Minute, "@at 2026-01-01T00:15:00Z": 5 * time.Minute} {
		if got := time.Duration(schedule.Next(scheduleHeader("Nats-Schedule: "+pattern), 0, now, year) - now); got != wait {
			t.Errorf("%s is due in %s, want %s", pattern, got, wait)
		}
	}
}
