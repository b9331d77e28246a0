package jetstream

import (
	"encoding/json"
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
)

const testQuota = 100_000

func withQuota(o *Options) { o.Quota = func(string) (int64, int64) { return -1, testQuota } }

func (s *server) accountInfo() (r api.AccountInfoResponse) {
	s.t.Helper()
	if err := json.Unmarshal([]byte(s.ok(apiPrefix+"INFO", "").data), &r); err != nil {
		s.t.Fatal(err)
	}
	return r
}

// burst publishes without waiting, and then discards the answers.
func (s *server) burst(n int, message func(i int) (subj, header, data string)) {
	for i := range n {
		s.publish(message(i))
	}
	time.Sleep(time.Second)
	for len(s.inbox) > 0 {
		<-s.inbox
	}
}

func TestQuotaHoldsOnEveryPath(t *testing.T) {
	value := strings.Repeat("v", 20_000)
	for name, fill := range map[string]func(*server){
		"puts": func(s *server) {
			s.burst(100, func(i int) (string, string, string) { return fmt.Sprint("s.", i), "", value })
		},
		"puts after a restart": func(s *server) {
			for range 3 {
				s.burst(100, func(i int) (string, string, string) { return fmt.Sprint("s.", i), "", value })
				s.restart()
			}
		},
		"large markers": func(s *server) {
			s.burst(100, func(int) (string, string, string) { return "s.big", "KV-Operation: DEL; Note: " + value[:7000], "" })
		},
		"markers of missing keys": func(s *server) {
			s.burst(5000, func(i int) (string, string, string) {
				return fmt.Sprint("s.", i), "KV-Operation: PURGE; Nats-Rollup: sub", ""
			})
		},
		"markers of one key": func(s *server) {
			s.burst(5000, func(int) (string, string, string) { return "s.big", "KV-Operation: DEL", "" })
		},
		"sources": func(s *server) {
			for i := range 20 {
				s.request(fmt.Sprint(apiPrefix, "STREAM.CREATE.C", i), "", fmt.Sprintf(`{"name":"C%d","sources":[{"name":"S"}]}`, i))
			}
		},
		"schedules": func(s *server) {
			s.burst(40, func(i int) (string, string, string) {
				return fmt.Sprint("s.plan.", i), "Nats-Schedule: @every 1s; Nats-Schedule-Source: s.big; Nats-Schedule-Target: s.out", ""
			})
		},
		"a transform": func(s *server) {
			s.create(`{"name":"T","subjects":["t.*"],"subject_transform":{"src":"t.*","dest":"` + strings.Repeat("$1.", 200) + `x"}}`)
			s.burst(500, func(int) (string, string, string) { return "t." + value[:100], "", "" })
		},
		"a counter": func(s *server) {
			s.create(`{"name":"N","allow_msg_counter":true}`)
			s.publish("N", "Nats-Incr: "+strings.Repeat("9", 1000), "")
			s.burst(1000, func(int) (string, string, string) { return "N", "Nats-Incr: 1", "" })
		},
		"a restore": func(s *server) {
			messages := make([]storage.Message, 20)
			for i := range messages {
				messages[i] = storage.Message{Subject: "r", Time: 1, Data: []byte(value)}
			}
			if r := s.restore(`{"name":"R"}`, "", archiveOf(s.t.(*testing.T), nil, 1, messages...), 0); r.Error == nil {
				s.t.Error("the restore has succeeded")
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, withQuota)
				s.create(shop)
				s.ok("s.big", value)
				fill(s)
				time.Sleep(3 * time.Second)
				if used := s.accountInfo().Storage; used > testQuota+17<<10 {
					t.Errorf("%d bytes are stored", used)
				}
			})
		})
	}
}

// An account that is far above its limit, because that was lowered, can read and delete, and then write again.
func TestFullAccountCanDelete(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(`{"name":"S","subjects":["s.>"],"max_msgs_per_subject":5,"allow_rollup_hdrs":true,"allow_direct":true,"allow_atomic":true}`)
		value := strings.Repeat("v", 50_000)
		for i := range 10 {
			s.ok(fmt.Sprint("s.", i), value)
		}
		withQuota(&s.opts)
		s.restart()
		if m := s.request("s.x", "", "v"); !strings.Contains(m.data, "10002") {
			t.Fatal(m)
		}
		if m := s.request(apiPrefix+"DIRECT.GET.S.s.0", "", ""); m.data != value {
			t.Fatal(m.header)
		}
		s.marker("s.0", "KV-Operation: DEL")
		s.request("s.1", "KV-Operation: DEL; Nats-Batch-Id: b; Nats-Batch-Sequence: 1", "")
		s.marker("s.2", "KV-Operation: DEL; Nats-Batch-Id: b; Nats-Batch-Sequence: 2; Nats-Batch-Commit: 1")
		for i := range 10 {
			s.marker(fmt.Sprint("s.", i), "KV-Operation: PURGE; Nats-Rollup: sub")
		}
		s.ok("s.x", value)
	})
}

// Overwriting a key does not use up the quota between two counts.
func TestOverwritesAreCredited(t *testing.T) {
	s := startServer(t, withQuota)
	s.create(`{"name":"S","max_msgs_per_subject":1}`)
	for range 50 {
		s.ok("S", strings.Repeat("v", 20_000))
	}
}

func TestTiers(t *testing.T) {
	tiers := map[int]api.AccountLimits{1: {MaxStorage: 1000, MaxStreams: 2, MaxConsumers: 1}}
	s := startServer(t, func(o *Options) {
		withQuota(o)
		o.Tiers = func(account string) map[int]api.AccountLimits {
			if account == "R3" {
				return map[int]api.AccountLimits{3: api.Unlimited}
			}
			return tiers
		}
	})
	refused := func(s *server, want *api.Error, subj, data string) {
		t.Helper()
		if m := s.request(subj, "", data); !strings.Contains(m.data, fmt.Sprint(`"err_code":`, want.ErrCode)) {
			t.Errorf("%s: %v, want %v", subj, m, want)
		}
	}
	refused(s.in("R3"), api.ErrNoLimits, apiPrefix+"STREAM.CREATE.A", `{"name":"A"}`)
	refused(s, api.ErrMemoryResourcesExceeded, apiPrefix+"STREAM.CREATE.A", `{"name":"A","storage":"memory"}`)
	refused(s, api.ErrStorageResourcesExceeded, apiPrefix+"STREAM.CREATE.A", `{"name":"A","max_bytes":1001}`)
	s.create(`{"name":"A"}`)
	s.create(`{"name":"B"}`)
	refused(s, api.ErrMaximumStreamsLimit, apiPrefix+"STREAM.CREATE.C", `{"name":"C"}`)
	s.ok("A", "v")
	refused(s, api.ErrAccountResourcesExceeded, "A", strings.Repeat("v", 1000))
	s.ok(apiPrefix+"CONSUMER.CREATE.A.c", `{"stream_name":"A","config":{"durable_name":"c"}}`)
	refused(s, api.ErrMaximumConsumers, apiPrefix+"CONSUMER.CREATE.A.d", `{"stream_name":"A","config":{"durable_name":"d"}}`)
	if got := s.accountInfo().Tiers["R1"]; got != (api.AccountTier{Storage: 32, Streams: 2, Consumers: 1, Limits: tiers[1]}) {
		t.Errorf("%+v", got)
	}
}

func TestConsumerLimitHoldsForConcurrentRequests(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		for name, config := range map[string]string{"D": `"durable_name":"c%d"`, "E": `"name":"c%d","ack_policy":"none","inactive_threshold":60000000000`} {
			s.create(`{"name":"` + name + `","max_consumers":5}`)
			s.burst(100, func(i int) (string, string, string) {
				return fmt.Sprintf("%sCONSUMER.CREATE.%s.c%d", apiPrefix, name, i), "", `{"stream_name":"` + name + `","config":{` + fmt.Sprintf(config, i) + `}}`
			})
			if n := s.info(name).State.Consumers; n != 5 {
				t.Errorf("%s has %d consumers", name, n)
			}
		}
	})
}

// Clients ask for a reply only to the first and the last message of a batch, so the commit must report the cause.
func TestCommitReportsFullAccount(t *testing.T) {
	s := startServer(t, withQuota)
	s.create(`{"name":"S","allow_atomic":true}`)
	var out broker.Batch
	for i := 1; i <= 10; i++ {
		header := fmt.Appendf(nil, "NATS/1.0\r\nNats-Batch-Id: b\r\nNats-Batch-Sequence: %d\r\n\r\n", i)
		s.account.Publish(&out, "S", "", header, make([]byte, testQuota/4))
	}
	out.Flush()
	if m := s.request("S", "Nats-Batch-Id: b; Nats-Batch-Sequence: 11; Nats-Batch-Commit: 1", ""); !strings.Contains(m.data, "10002") {
		t.Error(m.data)
	}
	own := s.service.tenants.Get("$G")
	if open, held := own.AtomicBatches.Held(), own.BatchBytes.Held(); open != 0 || held != 0 {
		t.Errorf("%d batches with %d bytes are still open", open, held)
	}
	if n := s.info("S").State.Msgs; n != 0 {
		t.Errorf("%d messages are stored", n)
	}
}
