package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cockroachdb/pebble/v2/vfs"

	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/stream"
)

const (
	auxFloor  = 64 << 20
	longIDLen = 30_000
)

func longID(i int) string { return fmt.Sprintf("Nats-Msg-Id: %0*d", longIDLen, i) }

func exceeded(m message) bool { return strings.Contains(m.data, `"err_code":10002`) }

func idBucket(name string, window time.Duration) string {
	return fmt.Sprintf(`{"name":"KV_%s","subjects":["$KV.%[1]s.>"],"max_msgs_per_subject":1,"duplicate_window":%d}`, name, window)
}

// untilExceeded repeats a request that adds size bytes of auxiliary state, and expects 10002 near the allowance.
func (s *server) untilExceeded(size int, request func(i int) message) {
	s.t.Helper()
	for i := range auxFloor/size + 2 {
		switch m := request(i); {
		case exceeded(m) && i*size < auxFloor*8/10:
			s.t.Fatalf("refused after only %d bytes", i*size)
		case exceeded(m):
			return
		case strings.Contains(m.data, `"error"`):
			s.t.Fatalf("request %d: %.300s", i, m.data)
		}
	}
	s.t.Fatal("the account is never full")
}

func (s *server) fillWithIDs(window time.Duration) {
	s.t.Helper()
	s.create(idBucket("B", window))
	s.untilExceeded(longIDLen, func(i int) message { return s.request("$KV.B.k", longID(i), "v") })
}

func TestMessageIDsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.create(`{"name":"O","allow_atomic":true}`)
		s.fillWithIDs(time.Hour)
		s.ok(apiPrefix+"STREAM.PURGE.KV_B", "")
		s.restart()
		time.Sleep(2 * time.Second)
		if used := s.accountInfo().Storage; used != 0 {
			t.Errorf("the reported usage is %d, want only the messages", used)
		}
		if m := s.request("O", longID(-1), ""); !exceeded(m) {
			t.Errorf("another stream accepts a new id: %v", m)
		}
		if m := s.request("O", longID(-1)+"; Nats-Batch-Id: b; Nats-Batch-Sequence: 1; Nats-Batch-Commit: 1", ""); !exceeded(m) {
			t.Errorf("a transaction stores a new id: %v", m)
		}
		if m := s.request("$KV.B.k", longID(0), "v"); !strings.Contains(m.data, `"duplicate":true`) {
			t.Errorf("a duplicate is not acknowledged: %v", m)
		}
		s.ok("$KV.B.k", "no id")
		s.ok(apiPrefix+"STREAM.UPDATE.KV_B", idBucket("B", time.Second))
		time.Sleep(time.Second)
		s.marker("O", longID(-1))
	})
}

func TestBurstOfMessageIDsIsBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), func(o *Options) { o.Quota = func(string) (int64, int64) { return -1, 32 << 20 } })
		s.create(idBucket("B", time.Hour))
		for round := range 6 {
			s.burst(500, func(i int) (string, string, string) { return "$KV.B.k", longID(500*round + i), "" })
		}
		if stored := s.cluster.Stream("$G", "KV_B").Machine().State().LastSeq * longIDLen; stored > auxFloor {
			t.Errorf("%d bytes of ids are stored", stored)
		}
	})
}

// A stream drops old ids only when it applies a log entry, and a refused write is none.
func TestIdleStreamReleasesMessageIDs(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.create(`{"name":"O"}`)
		s.fillWithIDs(2 * time.Minute)
		time.Sleep(2*time.Minute + 10*time.Second)
		s.marker("O", longID(-1))
	})
}

func TestOrdinaryMessageIDsExceedASmallQuota(t *testing.T) {
	s := startServerOn(t, vfs.NewMem(), withQuota)
	s.create(idBucket("B", 0))
	for i := range 5000 {
		s.marker("$KV.B.k", fmt.Sprintf("Nats-Msg-Id: %036d", i))
	}
}

func TestMessageIDsWithoutAQuota(t *testing.T) {
	s := startServerOn(t, vfs.NewMem(), withQuota) // It does not limit memory storage.
	s.create(`{"name":"M","storage":"memory","max_msgs":1}`)
	for i := range auxFloor/longIDLen + 100 {
		s.marker("M", longID(i))
	}
}

func TestLeasesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.fillWithIDs(time.Hour)
		var last string
		for i, id := 0, s.grant(); id != ""; i, id = i+1, s.grant() {
			last = id
			if i > 100 {
				t.Fatal("a full account grants leases")
			}
		}
		s.marker("$KV.B.k", "KV-Operation: DEL")
		s.ok(apiPrefix+"CLEAT.LEASE.RENEW.B."+last, "")
		s.ok(apiPrefix+"CLEAT.LEASE.REVOKE.B."+last, "")
		time.Sleep(time.Second)
		if s.grant() == "" {
			t.Error("a revocation frees no space")
		}
	})
}

func TestIDsOfDeleteMarkersAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.fillWithIDs(time.Hour)
		const idLen = 200
		m := s.cluster.Stream("$G", "KV_B").Machine()
		before := m.State().LastSeq
		for round := range 10 {
			s.burst(5000, func(i int) (string, string, string) {
				return "$KV.B.k", fmt.Sprintf("KV-Operation: DEL; Nats-Msg-Id: %0*d", idLen, 5000*round+i), ""
			})
		}
		if n := m.State().LastSeq - before; n < 10_000 || n*idLen > auxFloor/8 {
			t.Errorf("%d deletes with ids are accepted", n)
		}
		s.marker("$KV.B.k", "KV-Operation: DEL")
	})
}

func TestSchedulesAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.fillWithIDs(time.Hour)
		s.create(`{"name":"S","subjects":["s.>"],"allow_msg_schedules":true,"max_msgs":2}`)
		const subjectLen = 100
		schedule := func(i int) message {
			return s.request(fmt.Sprintf("s.%0*d", subjectLen, i), "Nats-Schedule: @every 1h; Nats-Schedule-Target: s.out", "")
		}
		for i := 0; !exceeded(schedule(i)); i++ { // The messages are removed, but their schedules are not due yet.
			if i*subjectLen > longIDLen {
				t.Fatal("a full account accepts schedules")
			}
		}
		time.Sleep(time.Minute)
		m := s.cluster.Stream("$G", "S").Machine()
		if left, _ := m.DueSchedules(1<<62, 10); len(left) != 2 {
			t.Errorf("%d schedules are left, want the 2 that have a message", len(left))
		}
		if r := schedule(-1); exceeded(r) {
			t.Error(r)
		}
	})
}

func TestConsumerConfigurationsAreBounded(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.create(`{"name":"S"}`)
		note := strings.Repeat("m", 120_000)
		create := func(i int) message {
			return s.request(fmt.Sprint(apiPrefix, "CONSUMER.CREATE.S.c", i), "",
				fmt.Sprintf(`{"stream_name":"S","config":{"durable_name":"c%d","ack_policy":"explicit","metadata":{"a":"%s"}}}`, i, note))
		}
		s.untilExceeded(len(note), create)
		s.restart()
		time.Sleep(time.Second)
		if !exceeded(create(-1)) || exceeded(create(0)) {
			t.Error("want a new consumer refused, and an existing one accepted")
		}
		s.ok(apiPrefix+"CONSUMER.DELETE.S.c0", "")
		time.Sleep(time.Second)
		if exceeded(create(-1)) {
			t.Error("deleting a consumer frees no space")
		}
	})
}

// A purge keeps a record of each key in the retention window, which can be larger than the value was.
func TestFullAccountCanDropARetentionWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.fillBucket(`"metadata":{"cleat.retain":"1h"},`, nil)
		for range 3 {
			s.ok(apiPrefix+"STREAM.PURGE.KV_b", "")
			time.Sleep(time.Second)
			if used := s.accountInfo().Storage; used > testQuota*32/10 || !exceeded(s.request("$KV.b.x", "", "v")) {
				t.Fatalf("%d bytes are used, want a full account within 3.2 times its quota", used)
			}
		}
		s.ok(apiPrefix+"STREAM.UPDATE.KV_b", `{"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"allow_rollup_hdrs":true,"metadata":{"cleat.retain":""}}`)
		time.Sleep(3 * time.Second)
		if used := s.accountInfo().Storage; used != 0 {
			t.Errorf("%d bytes are used without a window", used)
		}
		s.ok("$KV.b.x", "v")
	})
}

// An update frees space only once the stream has applied it, which can be after the recount that the update starts.
func TestSpaceFreedByAnUpdateIsNoticed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServerOn(t, vfs.NewMem(), withQuota)
		s.fillBucket("", nil)
		time.Sleep(time.Second)
		s.service.quotas.of("$G").Invalidate()
		synctest.Wait()
		cs := s.cluster.Stream("$G", "KV_b")
		cs.ProposeIn(cs.Term(), stream.EncodePurge(&stream.Purge{}), cluster.WaiterFunc(func(any, error) {})) // It bypasses admission too.
		time.Sleep(time.Second)
		s.ok("$KV.b.x", strings.Repeat("v", 1000))
	})
}
