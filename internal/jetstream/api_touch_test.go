package jetstream

import (
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/kv"
	"github.com/cleatkv/cleat/internal/stream"
)

const touchInB = apiPrefix + api.TouchSubject + "b."

// touch returns "VALUE REVISION EXPIRY REMAINING", or the error code after a "!".
func (s *server) touch(key, body string) string {
	s.t.Helper()
	m := s.request(touchInB+key, "", body)
	get := func(name string) string { return string(header.Get([]byte(m.header), name)) }
	if get(stream.HdrSequence) == "" {
		var r api.SuccessResponse
		if err := json.Unmarshal([]byte(m.data), &r); err != nil || r.Error == nil {
			s.t.Fatalf("the reply %q is neither a value nor an error", m.data)
		}
		return fmt.Sprint("!", r.Error.ErrCode)
	}
	return strings.TrimSpace(fmt.Sprintln(m.data, get(stream.HdrSequence), get(api.HeaderExpiry), get(api.HeaderRemaining)))
}

func (s *server) wantTouch(key, body, want string) {
	s.t.Helper()
	if got := s.touch(key, body); got != want {
		s.t.Errorf("the touch %s of %s returned %q, want %q", body, key, got, want)
	}
}

// Touches agree with a model on every engine, across expiries and restarts.
func TestTouchesMatchAModel(t *testing.T) {
	type cell struct {
		value string
		ttl   time.Duration
		ends  time.Time
	}
	for i, engine := range []string{"", `"storage":"memory",`, `"metadata":{"cleat.storage":"rocksdb"},`, `"subject_delete_marker_ttl":1000000000,`} {
		synctest.Test(t, func(t *testing.T) {
			s := startServer(t, nil)
			s.create(keyBucket("b", engine+`"allow_msg_ttl":true,`))
			random, model := rand.New(rand.NewPCG(uint64(i), 3)), map[string]cell{}
			for step := range 300 {
				key, ttl := fmt.Sprint("k", random.IntN(3)), time.Duration(random.IntN(3))*2*time.Second
				was, exists := model[key]
				exists = exists && (was.ttl == 0 || time.Now().Before(was.ends))
				switch n := random.IntN(20); {
				case n < 4:
					model[key] = cell{value: fmt.Sprint("v", step)}
					s.request("$KV.b."+key, "", model[key].value)
				case n < 5:
					s.request("$KV.b."+key, string(kv.Operation(1+step%2).Header()), "")
					delete(model, key)
				case n < 10:
					time.Sleep(1313 * time.Millisecond)
				case n < 11 && step%4 == 0 && i != 1:
					s.restart()
				default:
					want := "!10037"
					if exists {
						if ttl != 0 {
							was.ttl = ttl
						}
						want, model[key] = was.value+" ", cell{was.value, was.ttl, time.Now().Add(was.ttl)}
					}
					got := s.touch(key, fmt.Sprintf(`{"ttl":%d}`, ttl))
					if !strings.HasPrefix(got, want) || exists && strings.HasSuffix(got, "never") != (was.ttl == 0) {
						t.Fatalf("%s step %d: the touch of %+v returned %q, want %q", engine, step, was, got, want)
					}
				}
			}
		})
	}
}

func TestTouchesInQuickSuccessionShareARevision(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", `"allow_msg_ttl":true,"max_age":3600000000000,`))
		s.request("$KV.b.k", "Nats-TTL: 10", "v")
		time.Sleep(99 * time.Millisecond)
		s.wantTouch("k", "", "v 1 key_ttl 9.901")
		s.wantTouch("k", `{"ttl":10000000000}`, "v 1 key_ttl 9.901")
		time.Sleep(2 * time.Millisecond)
		s.wantTouch("k", "", "v 2 key_ttl 10.000")
		s.wantTouch("k", `{"ttl":5000000000,"no_value":true}`, "3 key_ttl 5.000")
		s.wantTouch("k", `{"ttl":7200000000000}`, "v 4 bucket_ttl 3600.000")
		time.Sleep(999 * time.Millisecond)
		s.wantTouch("k", "", "v 4 bucket_ttl 3599.001")
		time.Sleep(2 * time.Millisecond)
		s.wantTouch("k", "", "v 5 bucket_ttl 3600.000")
		s.request("$KV.b.k", "Nats-TTL: never", "w")
		time.Sleep(time.Minute)
		s.wantTouch("k", "", "w 6 never")
	})
}

func TestTouchKeepsTheHeadersOfTheValueAndItsLease(t *testing.T) {
	s := startServer(t, nil)
	s.create(keyBucket("b", audited+`"allow_msg_ttl":true,`))
	var granted struct{ ID string }
	if err := json.Unmarshal([]byte(s.ok(apiPrefix+"CLEAT.LEASE.GRANT.b", `{"ttl":3600000000000}`).data), &granted); err != nil {
		t.Fatal(err)
	}
	lease := granted.ID
	s.user("$G", nil, nil).code(t, "$KV.b.k", block("Content-Type: text/plain|Nats-Msg-Id: 1|Cleat-Message: first|Cleat-Remaining: 5|Cleat-Lease: "+lease), "é")
	s.wantTouch("k", "", "é 1 unknown")
	if got := s.touch("k", `{"ttl":60000000000,"message":"why"}`); !strings.HasPrefix(got, "é 2 key_ttl") {
		t.Errorf("the touch returned %q", got)
	}
	h := s.newestHeader("b", "k")
	for text, want := range map[string]bool{"Content-Type: text/plain": true, "Cleat-Message: why": true, lease: true, "Nats-Msg-Id": false, "first": false} {
		if strings.Contains(h, text) != want {
			t.Errorf("%q is in the header: %v; the header is %q", text, !want, h)
		}
	}
	s.ok(apiPrefix+"CLEAT.LEASE.REVOKE.b."+lease, "")
	s.wantTouch("k", "", "!10037")
}

func TestInvalidTouchesChangeNothing(t *testing.T) {
	s := startServer(t, nil)
	s.create(keyBucket("b", ""))
	s.request("$KV.b.k", "", "v")
	s.request("$KV.b.claimed", "Cleat-Lock: id 10s", "holder")
	for _, c := range [][3]string{
		{"k", `{"ttl":1.5}`, "!10025"}, {"k", `{"by":2}`, "!10025"}, {"k", `{"ttl":60}`, "!10165"}, {"k", `{"ttl":1000000000}`, "!10166"},
		{"k", `{"message":"a\nb"}`, "!20094"}, {"*", "", "!20094"}, {"k._cleat.lease", "", "!20093"}, {"claimed", "", "!20093"},
		{"missing", "", "!10037"}, {"k", "", "v 1 never"},
	} {
		s.wantTouch(c[0], c[1], c[2])
	}
	s.create(keyBucket("renamed", `"subject_transform":{"src":"$KV.renamed.k","dest":"$KV.renamed.secret"},`))
	s.create(`{"name":"KV_mirror","mirror":{"name":"KV_b"}}`)
	for bucket, want := range map[string]string{"renamed": "20094", "mirror": "20094", "missing": "10059"} {
		if got := s.request(apiPrefix+api.TouchSubject+bucket+".k", "", "").data; !strings.Contains(got, `"err_code":`+want) {
			t.Errorf("bucket %s: %s", bucket, got)
		}
	}
}

func TestTouchIsCharged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, withQuota)
		s.create(`{"name":"KV_b","subjects":["$KV.b.>"],"allow_msg_ttl":true}`)
		s.request("$KV.b.k", "", strings.Repeat("v", testQuota/4))
		s.burst(100, func(i int) (string, string, string) {
			return touchInB + "k", "", fmt.Sprintf(`{"ttl":%d}`, time.Hour+time.Duration(i)*time.Second)
		})
		time.Sleep(3 * time.Second)
		if used := s.accountInfo().Storage; used < testQuota/2 || used > testQuota {
			t.Errorf("%d bytes are stored, with a quota of %d", used, testQuota)
		}
	})
}
