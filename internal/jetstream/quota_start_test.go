package jetstream

import (
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"
)

func TestOverdueScheduleWaitsForTheFirstCount(t *testing.T) {
	t.Run("account", func(t *testing.T) { testOverdueSchedule(t, withQuota) })
	t.Run("server", func(t *testing.T) {
		testOverdueSchedule(t, func(o *Options) {
			o.Quota = func(string) (int64, int64) { return -1, -1 }
			o.Allowance = func() (int64, int64) { return -1, testQuota }
		})
	})
}

func testOverdueSchedule(t *testing.T, limit func(*Options)) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), limit)
		s.create(shop)
		s.ok("s.big", strings.Repeat("v", 30_000))
		s.marker("s.plan", "Nats-Schedule: @every 1s; Nats-Schedule-Source: s.big; Nats-Schedule-Target: s.out")
		time.Sleep(10 * time.Second)
		full := s.accountInfo().Storage
		s.pause, s.unready = 3*time.Second, time.Second
		s.restart()
		time.Sleep(3 * time.Second)
		if used := s.accountInfo().Storage; used != full {
			t.Fatalf("the usage has grown from %d to %d", full, used)
		}
		s.ok(apiPrefix+"STREAM.PURGE.S", `{"filter":"s.out"}`)
		time.Sleep(5 * time.Second)
		if used := s.accountInfo().Storage; used < full-1000 {
			t.Errorf("the schedule has not resumed: the usage is %d, want about %d", used, full)
		}
	})
}

func TestNewQuotaAppliesToTheFirstWrite(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var limit atomic.Int64
		limit.Store(-1)
		s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return -1, limit.Load() } })
		s.create(shop)
		s.ok("s.big", strings.Repeat("v", testQuota))
		limit.Store(testQuota)
		s.service.AccountsChanged()
		if m := s.request("s.more", "", "v"); !exceeded(m) {
			t.Errorf("a write over the new quota: %v", m)
		}
	})
}
