package jetstream

import (
	"cmp"
	"encoding/json"
	"fmt"
	"math"
	"math/big"
	"math/rand/v2"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/kv"
)

const incrementInB = apiPrefix + api.IncrementSubject + "b."

// increment returns the new value, or the error code after a "!".
func (s *server) increment(key, header, body string) string {
	s.t.Helper()
	var r api.IncrementResponse
	if err := json.Unmarshal([]byte(s.request(incrementInB+key, header, body).data), &r); err != nil {
		s.t.Fatal(err)
	}
	if r.Error != nil {
		return fmt.Sprint("!", r.Error.ErrCode)
	}
	return fmt.Sprint(r.Value)
}

// Increments agree with a model on every engine and history, across expiries and restarts.
func TestIncrementsMatchAModel(t *testing.T) {
	type cell struct {
		value string
		ttl   time.Duration
		ends  time.Time
	}
	for i, engine := range []string{"", `"storage":"memory",`, `"metadata":{"cleat.storage":"rocksdb"},`, `"subject_delete_marker_ttl":1000000000,`} {
		synctest.Test(t, func(t *testing.T) {
			s := startServer(t, nil)
			config := keyBucket("b", engine+`"allow_msg_ttl":true,`)
			if i < 3 { // Without markers, an older revision would reappear.
				config = strings.Replace(config, `"max_msgs_per_subject":5`, `"max_msgs_per_subject":1`, 1)
			}
			s.create(config)
			random, model := rand.New(rand.NewPCG(uint64(i), 2)), map[string]cell{}
			for step := range 300 {
				key := fmt.Sprint("k", random.IntN(3))
				was, exists := model[key]
				if !exists || was.ttl > 0 && time.Now().After(was.ends) {
					was = cell{value: "0"}
				}
				switch n := random.IntN(20); {
				case n < 2:
					value := []string{"7", " -7\n", "", "1.5", "x", "9223372036854775808"}[random.IntN(6)]
					s.request("$KV.b."+key, "", value)
					model[key] = cell{value: value}
				case n < 4:
					s.request("$KV.b."+key, string(kv.Operation(n-1).Header()), "")
					delete(model, key)
				case n < 8:
					time.Sleep(1013 * time.Millisecond)
				case n < 9 && step%4 == 0 && i != 1:
					s.restart()
				default:
					amount := []int64{1, -3, 0, math.MaxInt64, math.MinInt64}[random.IntN(5)]
					ttl := time.Duration(random.IntN(3)/2) * 2 * time.Second
					sum, ok := new(big.Int).SetString(strings.TrimSpace(was.value), 10)
					want := "!20091"
					if ok && sum.IsInt64() {
						want = "!20092"
						if sum.Add(sum, big.NewInt(amount)).IsInt64() {
							want = sum.String()
							model[key] = cell{want, max(ttl, was.ttl), time.Now().Add(max(ttl, was.ttl))}
						}
					}
					if got := s.increment(key, "", fmt.Sprintf(`{"amount":%d,"ttl":%d}`, amount, ttl)); got != want {
						t.Fatalf("%s step %d: %+v plus %d is %s, want %s", engine, step, was, amount, got, want)
					}
				}
			}
		})
	}
}

// The options and the remaining time agree with a model, whichever TTL ends a key.
func TestIncrementOptionsMatchAModel(t *testing.T) {
	type cell struct {
		value int64
		ttl   time.Duration
		ends  time.Time // zero: never
	}
	for i, c := range []struct {
		config string
		maxAge time.Duration
	}{
		{`"allow_msg_ttl":true,`, 0},
		{`"allow_msg_ttl":true,"subject_delete_marker_ttl":5000000000,"storage":"memory",`, 0},
		{`"allow_msg_ttl":true,"metadata":{"cleat.storage":"rocksdb","cleat.keep_ttl":"true"},`, 0},
		{`"allow_msg_ttl":true,"max_age":3000000000,`, 3 * time.Second},
		{`"max_age":3000000000,`, 3 * time.Second},
	} {
		synctest.Test(t, func(t *testing.T) {
			s := startServer(t, nil)
			s.create(keyBucket("b", c.config))
			random, model := rand.New(rand.NewPCG(uint64(i), 3)), map[string]cell{}
			for step := range 400 {
				key := fmt.Sprint("k", random.IntN(2))
				switch n := random.IntN(20); {
				case n < 1:
					s.request("$KV.b."+key, string(kv.Operation(1+step%2).Header()), "")
					delete(model, key)
					continue
				case n < 9:
					time.Sleep(713 * time.Millisecond)
					continue
				case n < 10 && step%4 == 0 && i != 1:
					s.restart()
				}
				q := api.IncrementRequest{IncrementOptions: api.IncrementOptions{KeepExpiry: random.IntN(5) > 0, MustExist: random.IntN(4) == 0}}
				if strings.Contains(c.config, "allow_msg_ttl") {
					q.TTL = time.Duration(random.IntN(3)) * 2 * time.Second
				}
				body, _ := json.Marshal(&q)
				var got api.IncrementResponse
				if err := json.Unmarshal([]byte(s.request(incrementInB+key, "", string(body)).data), &got); err != nil {
					t.Fatal(err)
				}
				was, exists := model[key]
				if !was.ends.IsZero() && !time.Now().Before(was.ends) {
					was, exists = cell{}, false
				}
				if q.MustExist && !exists {
					if got.Error == nil || got.Error.ErrCode != api.ErrNoMessageFound.ErrCode {
						t.Fatalf("%s step %d: %s of a missing key returned %+v", c.config, step, body, got)
					}
					continue
				}
				want := cell{was.value + 1, was.ttl, was.ends}
				if !exists || !q.KeepExpiry {
					want.ttl = cmp.Or(q.TTL, was.ttl)
					if life := min(cmp.Or(want.ttl, c.maxAge), cmp.Or(c.maxAge, want.ttl)); life > 0 {
						want.ends = time.Now().Add(life)
					}
				}
				model[key] = want
				timely := got.Expiry == api.ExpiryNever && got.Remaining == 0
				if !want.ends.IsZero() {
					timely = got.Left().HasDeadline() && (time.Until(want.ends)-got.Remaining).Abs() < 5*time.Millisecond
				}
				if got.Value != want.value || !timely {
					t.Fatalf("%s step %d: %s returned %+v, want %d and %s", c.config, step, body, got, want.value, time.Until(want.ends))
				}
			}
		})
	}
}

func TestInvalidIncrementsChangeNothing(t *testing.T) {
	s := startServer(t, nil)
	s.create(keyBucket("b", ""))
	for _, c := range [][4]string{
		{"k", "", `{"amount":1.5}`, "!10025"}, {"k", "", `{"amount":9223372036854775808}`, "!10025"}, {"k", "", `{"by":2}`, "!10025"},
		{"k", "", `5`, "!10025"}, {"k", "", `{"ttl":60}`, "!10165"}, {"k", "", `{"ttl":-1000000000}`, "!10165"},
		{"k", "", `{"ttl":1000000000}`, "!10166"}, {"k", "", `{"message":"a\nb"}`, "!20090"}, {"k", "Nats-Msg-Id: 1", "", "!20090"},
		{"*", "", "", "!20090"}, {"k._cleat.lease", "", "", "!20093"}, {"k", "", `{"probe":true}`, "0"},
		{"k", "", `{"must_exist":true}`, "!10037"}, {"k", "", `{"keep_expiry":1}`, "!10025"},
	} {
		if got := s.increment(c[0], c[1], c[2]); got != c[3] {
			t.Errorf("%q: %s", c, got)
		}
	}
	if got := s.request(incrementInB+"k", "", "").data; !strings.HasSuffix(got, `"value":1,"revision":1,"expiry":"never"}`) {
		t.Errorf("the first increment returned %s", got)
	}
	if got := s.increment("k", "", `{"keep_expiry":true,"ttl":1000000000}`); got != "!10166" {
		t.Errorf("an unused TTL in a bucket without key TTLs returned %s", got)
	}
	s.create(keyBucket("counted", `"allow_msg_counter":true,`))
	s.create(keyBucket("renamed", `"subject_transform":{"src":"$KV.renamed.k","dest":"$KV.renamed.secret"},`))
	s.create(`{"name":"KV_narrow","subjects":["$KV.narrow.other"]}`)
	s.create(`{"name":"KV_mirror","mirror":{"name":"KV_b"}}`)
	for bucket, want := range map[string]string{"counted": "20090", "renamed": "20090", "narrow": "20090", "mirror": "20090", "missing": "10059"} {
		if got := s.request(apiPrefix+api.IncrementSubject+bucket+".k", "", "").data; !strings.Contains(got, `"err_code":`+want) {
			t.Errorf("bucket %s: %s", bucket, got)
		}
	}
}

func TestIncrementIsStoredLikeAPut(t *testing.T) {
	s := startServer(t, nil)
	s.create(keyBucket("b", audited+`"max_bytes":400,"discard":"new","republish":{"src":"$KV.b.>","dest":"$KV.copy.>"},`))
	s.create(keyBucket("copy", ""))
	s.increment("k", "Cleat-Writer: forged", `{"message":"why"}`)
	s.wantWriter("b", "k", api.Writer{Account: "$G", Via: api.ViaServer})
	if h := s.newestHeader("b", "k"); !strings.Contains(h, "Cleat-Message: why") {
		t.Errorf("the header is %q", h)
	}
	s.await("KV_copy", hasMsgs(1)) // Republishing is asynchronous.
	if got := s.request(apiPrefix+api.IncrementSubject+"copy.k", "", "").data; !strings.Contains(got, `"value":2`) {
		t.Errorf("the republished value plus one is %s", got)
	}
	got := "1"
	for i := 0; i < 10 && got == "1"; i++ {
		got = s.increment(fmt.Sprint("more", i), "", "")
	}
	if got != "!10077" {
		t.Errorf("a full bucket returned %s", got)
	}
}
