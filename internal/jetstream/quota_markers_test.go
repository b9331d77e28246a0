package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/kv"
)

var longMessage = strings.Repeat("m", api.MessageBytesMax)

// fillBucket creates the bucket "b" with one revision per key and stores one-byte values until the account is full. It
// returns their number. header is called once the bucket exists.
func (s *server) fillBucket(more string, header func() string) int {
	s.t.Helper()
	s.create(`{` + more + `"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"allow_rollup_hdrs":true}`)
	h := ""
	if header != nil {
		h = header()
	}
	for i := range testQuota {
		if m := s.request(fmt.Sprint("$KV.b.k.", i), h, "v"); strings.Contains(m.data, `"err_code":10002`) {
			return i
		}
	}
	s.t.Fatal("the account is never full")
	return 0
}

func TestDeletesStayNearTheQuota(t *testing.T) {
	const (
		retained = `"metadata":{"cleat.retain":"1h"},`
		del      = "KV-Operation: DEL"
		purge    = "KV-Operation: PURGE; Nats-Rollup: sub"
	)
	repeated := func(header string) func(*server) {
		return func(s *server) {
			s.fillBucket(retained, nil)
			for key := range 3 {
				s.burst(1000, func(int) (string, string, string) { return fmt.Sprint("$KV.b.k.", key), header, "" })
			}
		}
	}
	for name, run := range map[string]func(*server){
		"a message for each key": func(s *server) {
			s.burst(s.fillBucket(audited, nil), func(i int) (string, string, string) {
				return fmt.Sprint("$KV.b.k.", i), del + "; Cleat-Message: " + longMessage, ""
			})
		},
		"a message for a filter": func(s *server) {
			s.fillBucket(audited, nil)
			m := s.request(apiPrefix+api.DeleteKeysSubject+"KV_b.$KV.b.>", "", `{"message":"`+longMessage+`"}`)
			if !strings.Contains(m.data, "10002") || !strings.Contains(m.data, "shorter message") {
				s.t.Errorf("the reply is %s", m.data)
			}
		},
		"a message for a filter whose first step fits": func(s *server) {
			s.create(keyBucket("b", ""))
			s.burst(3*testQuota/len(longMessage), func(i int) (string, string, string) { return fmt.Sprint("$KV.b.k.", i), "", "v" })
			if r := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, ">", api.DeleteKeysRequest{Message: longMessage}); r.Keys == 0 || r.Next == "" {
				s.t.Errorf("the page is %+v", r)
			}
		},
		"a message for a lease": func(s *server) {
			var id string
			s.fillBucket(audited, func() string {
				_, rest, _ := strings.Cut(s.ok(apiPrefix+"CLEAT.LEASE.GRANT.b", `{"ttl":600000000000}`).data, `"id":"`)
				id, _, _ = strings.Cut(rest, `"`)
				return api.HeaderLease + ": " + id
			})
			s.request(apiPrefix+"CLEAT.LEASE.REVOKE.b."+id, "", `{"message":"`+longMessage+`"}`)
			s.ok(apiPrefix+"CLEAT.LEASE.REVOKE.b."+id, `{"message":"short"}`)
		},
		"a connection name": func(s *server) {
			n := s.fillBucket(audited, nil)
			u := s.user("$G", nil, nil)
			u.Bind(s.account, broker.Identity{User: "u"}, broker.Traits{Headers: true, Name: strings.Repeat("<", 256)})
			for i := range n {
				u.send(fmt.Sprint("$KV.b.k.", i), "", string(kv.Delete.Header()), "")
			}
		},
		"a forged writer": func(s *server) {
			s.create(`{"name":"S","subjects":["s.>"]}`)
			s.burst(5000, func(i int) (string, string, string) { return fmt.Sprint("s.", i), "", "v" })
			s.burst(500, func(i int) (string, string, string) {
				return fmt.Sprint("s.", i), "Cleat-Writer: " + strings.Repeat("w", 4000) + "; " + del, ""
			})
		},
		"repeated deletes with retention": repeated(del),
		"repeated purges with retention":  repeated(purge),
		"rollups of missing keys with retention": func(s *server) {
			s.create(keyBucket("b", retained))
			s.ok("$KV.b.k", strings.Repeat("v", testQuota-1000))
			for i := range 1000 {
				s.request(fmt.Sprint("$KV.b.missing.", i), del+"; Nats-Rollup: all", "")
			}
		},
		"missing keys": func(s *server) {
			s.fillBucket(audited, nil)
			for _, header := range []string{del, del + "; Cleat-Message: " + longMessage} {
				s.burst(1000, func(i int) (string, string, string) { return fmt.Sprint("$KV.b.missing.", i), header, "" })
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := startServer(t, withQuota)
				run(s)
				time.Sleep(time.Second)
				if used := s.accountInfo().Storage; used > testQuota*3/2 {
					t.Errorf("%d bytes are stored", used)
				}
			})
		})
	}
}

func TestFullAccountCanDeleteWithAMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", `"metadata":{"cleat.audit":"true","cleat.retain":"1h"},`))
		s.ok("$KV.b.large", strings.Repeat("v", 2*testQuota))
		for _, key := range []string{"small", "named", "k.1", "k.2", "w.1"} {
			s.ok("$KV.b."+key, "v")
		}
		withQuota(&s.opts)
		s.restart()
		s.marker("$KV.b.large", "KV-Operation: DEL; Cleat-Message: "+longMessage)
		s.marker("$KV.b.small", "KV-Operation: DEL; Cleat-Message: "+longMessage[:200])
		s.marker("$KV.b.small", "KV-Operation: PURGE; Nats-Rollup: sub")
		s.marker("$KV.b.w.*", "KV-Operation: PURGE; Nats-Rollup: sub")
		u := s.user("$G", nil, nil)
		u.Bind(s.account, broker.Identity{User: longMessage}, broker.Traits{Headers: true, Name: longMessage})
		if code := u.code(t, "$KV.b.named", string(kv.Purge.Header()), ""); code != 0 {
			t.Errorf("a writer with long names gets error %d", code)
		}
		if r := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, "k.*", api.DeleteKeysRequest{Message: longMessage[:200]}); r.Keys != 2 {
			t.Errorf("the reply is %+v", r)
		}
	})
}

// The markers of a full batch of keys would exceed the quota, but those of the keys that exist do not.
func TestDeleteWithALongMessageFitsTheQuota(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, withQuota)
		s.create(keyBucket("b", audited))
		s.burst(50, func(i int) (string, string, string) { return fmt.Sprint("$KV.b.k.", i), "", "v" })
		req, deleted := api.DeleteKeysRequest{Message: longMessage}, uint64(0)
		for range 50 {
			r := askKeys[api.DeleteKeysResponse](s, api.DeleteKeysSubject, "k.*", req)
			deleted, req.After = deleted+r.Keys, r.Next
			if r.Next == "" {
				break
			}
		}
		if deleted != 50 {
			t.Errorf("%d keys were deleted", deleted)
		}
	})
}
