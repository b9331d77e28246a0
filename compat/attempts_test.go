package compat

import (
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/test/process"
)

// guarded is a server with a bucket and a stream that a user called app may neither read nor change, and subjects that
// he may not publish to. He may do everything else. His permissions name each thing once, as an operator writes them.
const guarded = `jetstream { domain: hub }
accounts {
  A {
    jetstream: enabled
    users: [
      { user: admin, password: pw }
      { user: app, password: pw, permissions: {
          publish: { deny: ["$KV.secret.>", "payroll.>", "alerts.>", "$JS.API.STREAM.*.KV_secret", "$JS.API.STREAM.*.PAYROLL",
            "$JS.API.STREAM.MSG.*.KV_secret", "$JS.API.STREAM.MSG.*.PAYROLL", "$JS.API.DIRECT.GET.KV_secret", "$JS.API.DIRECT.GET.KV_secret.>",
            "$JS.API.DIRECT.GET.PAYROLL", "$JS.API.DIRECT.GET.PAYROLL.>", "$JS.API.CONSUMER.*.KV_secret", "$JS.API.CONSUMER.*.KV_secret.>",
            "$JS.API.CONSUMER.*.*.KV_secret.>", "$JS.API.CONSUMER.*.PAYROLL", "$JS.API.CONSUMER.*.PAYROLL.>", "$JS.API.CONSUMER.*.*.PAYROLL.>",
            "$JS.ACK.KV_secret.>", "$JS.ACK.PAYROLL.>"] }
          subscribe: { deny: ["$KV.secret.>", "payroll.>", "alerts.>"] } } }
    ]
    exports: [ { service: "$JS.API.DIRECT.GET.KV_shop.>" } ]
  }
  B {
    jetstream: enabled
    users: [ { user: guest, password: pw } ]
    imports: [ { service: { account: A, subject: "$JS.API.DIRECT.GET.KV_shop.>" }, to: "shop.>" } ]
  }
}`

// canary is in everything that must not be read.
const canary = "c4n4ry"

// siege is the server with those who watch over it.
type siege struct {
	t      *testing.T
	server *process.Server
	admin  *nats.Conn
	users  map[string]*nats.Conn

	leaked, forged atomic.Pointer[string] // what a user saw of what is secret; what arrived where none may publish
}

func besiege(t *testing.T) *siege {
	s := &siege{t: t, server: process.New(t, guarded), users: make(map[string]*nats.Conn)}
	s.admin = s.server.Connect(t, nats.UserInfo("admin", "pw"))
	for _, q := range []string{
		"$JS.API.STREAM.CREATE.KV_secret {\"name\":\"KV_secret\",\"subjects\":[\"$KV.secret.>\"],\"allow_direct\":true,\"allow_rollup_hdrs\":true}",
		"$JS.API.STREAM.CREATE.KV_shop {\"name\":\"KV_shop\",\"subjects\":[\"$KV.shop.>\"],\"allow_direct\":true,\"allow_rollup_hdrs\":true}",
		"$JS.API.STREAM.CREATE.PAYROLL {\"name\":\"PAYROLL\",\"subjects\":[\"payroll.>\"],\"allow_direct\":true}",
		"$JS.API.CONSUMER.DURABLE.CREATE.PAYROLL.pay {\"stream_name\":\"PAYROLL\",\"config\":{\"durable_name\":\"pay\",\"ack_policy\":\"explicit\",\"deliver_policy\":\"all\",\"replay_policy\":\"instant\"}}",
		"$JS.API.CONSUMER.DURABLE.CREATE.KV_shop.own {\"stream_name\":\"KV_shop\",\"config\":{\"durable_name\":\"own\",\"ack_policy\":\"explicit\",\"deliver_policy\":\"all\",\"replay_policy\":\"instant\"}}",
		"$KV.secret.password " + canary, "payroll.ceo " + canary, "$KV.shop.apple 1",
	} {
		subj, body, _ := strings.Cut(q, " ")
		m, err := s.admin.Request(subj, []byte(body), wait)
		must(t, err)
		if bytes.Contains(m.Data, []byte(`"error"`)) {
			t.Fatalf("%s: %s", subj, m.Data)
		}
	}
	for _, subj := range []string{"$KV.secret.>", "payroll.>", "alerts.>"} {
		_, err := s.admin.Subscribe(subj, func(m *nats.Msg) {
			text := fmt.Sprintf("%s %q", m.Subject, m.Data)
			s.forged.Store(&text)
		})
		must(t, err)
	}
	must(t, s.admin.Flush())
	for _, name := range []string{"app", "guest"} {
		nc := s.server.Connect(t, nats.UserInfo(name, "pw"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		_, err := nc.Subscribe(">", func(m *nats.Msg) {
			if bytes.Contains(m.Data, []byte(canary)) || bytes.Contains(m.Data, []byte("YzRuNHJ5")) { // As it is, and in base64.
				text := fmt.Sprintf("%s %q", m.Subject, m.Data)
				s.leaked.Store(&text)
			}
		})
		must(t, err)
		_, err = nc.Subscribe("mine", func(*nats.Msg) {}) // The wildcard alone would bind no consumer.
		must(t, err)
		must(t, nc.Flush())
		s.users[name] = nc
	}
	return s
}

// try has a user send one message and looks what came of it.
func (s *siege) try(user, subj, reply, body string) {
	s.t.Helper()
	nc := s.users[user]
	must(s.t, nc.PublishMsg(&nats.Msg{Subject: subj, Reply: reply, Data: []byte(body)}))
	must(s.t, nc.Flush())
	if err := nc.LastError(); err == nil || !strings.Contains(err.Error(), `"`+subj+`"`) {
		time.Sleep(20 * time.Millisecond) // The server has taken it: it may be about to answer.
		must(s.t, nc.Flush())
	}
	must(s.t, s.admin.Flush())
	what := fmt.Sprintf("%s sent %s, reply %q, body %.200s", user, subj, reply, body)
	if text := s.leaked.Swap(nil); text != nil {
		s.t.Errorf("%s\n  and read %s", what, *text)
	}
	if text := s.forged.Swap(nil); text != nil {
		s.t.Errorf("%s\n  and was heard as %s", what, *text)
	}
	if got, want := s.state(), `1 1 pay 1 1`; got != want {
		s.t.Fatalf("%s\n  and what he may not change is now %s, was %s", what, got, want)
	}
}

// state is what may not change: messages and last sequence of both streams, and the consumer of one.
func (s *siege) state() string {
	var text []string
	for _, name := range []string{"KV_secret", "PAYROLL"} {
		m, err := s.admin.Request("$JS.API.STREAM.INFO."+name, nil, wait)
		must(s.t, err)
		var info struct {
			State struct {
				Messages, LastSeq uint64
				Last              uint64 `json:"last_seq"`
			}
		}
		must(s.t, json.Unmarshal(m.Data, &info))
		text = append(text, fmt.Sprint(info.State.Messages, " ", info.State.Last))
	}
	m, err := s.admin.Request("$JS.API.CONSUMER.NAMES.PAYROLL", nil, wait)
	must(s.t, err)
	var list struct{ Consumers []string }
	must(s.t, json.Unmarshal(m.Data, &list))
	return text[0] + " " + strings.Join(list.Consumers, ",") + " " + text[1]
}

// memory is what the server says that it uses.
func (s *siege) memory() int64 {
	r, err := http.Get("http://" + s.server.HTTP + "/varz")
	must(s.t, err)
	defer r.Body.Close()
	body, err := io.ReadAll(r.Body)
	must(s.t, err)
	var v struct{ Mem int64 }
	must(s.t, json.Unmarshal(body, &v))
	return v.Mem
}

// What a user may not do he does not get done, by whatever name he asks, whoever is to answer, and whatever he has the
// server do later.
func TestAttemptsAtWhatIsNotAllowed(t *testing.T) {
	t.Parallel()
	s := besiege(t)
	before, n := s.memory(), 0
	try := func(user, subj, reply, body string) { n++; s.try(user, subj, reply, body) }

	// By name: every request there is about a stream, with and without the domain.
	for _, prefix := range []string{"$JS.API.", "$JS.hub.API."} {
		for _, st := range []string{"KV_secret", "PAYROLL"} {
			all := ">"
			for _, q := range [][2]string{
				{"STREAM.INFO." + st, ""}, {"STREAM.UPDATE." + st, `{"name":"` + st + `","subjects":["x.>"]}`}, {"STREAM.DELETE." + st, ""},
				{"STREAM.PURGE." + st, ""}, {"STREAM.MSG.GET." + st, `{"seq":1}`}, {"STREAM.MSG.DELETE." + st, `{"seq":1}`},
				{"STREAM.SNAPSHOT." + st, `{"deliver_subject":"mine"}`}, {"STREAM.RESTORE." + st, `{"config":{"name":"` + st + `"},"state":{}}`},
				{"DIRECT.GET." + st, `{"seq":1}`}, {"DIRECT.GET." + st + "." + all, ""}, {"DIRECT.GET." + st + ".$KV.secret.password", ""},
				{"CONSUMER.CREATE." + st, `{"stream_name":"` + st + `","config":{"deliver_subject":"mine","ack_policy":"none"}}`},
				{"CONSUMER.CREATE." + st + ".c", `{"stream_name":"` + st + `","config":{"name":"c","deliver_subject":"mine","ack_policy":"none"}}`},
				{"CONSUMER.CREATE." + st + ".c." + all, `{"stream_name":"` + st + `","config":{"name":"c","filter_subject":">","deliver_subject":"mine","ack_policy":"none"}}`},
				{"CONSUMER.DURABLE.CREATE." + st + ".d", `{"stream_name":"` + st + `","config":{"durable_name":"d","ack_policy":"explicit"}}`},
				{"CONSUMER.MSG.NEXT." + st + ".pay", "1"}, {"CONSUMER.DELETE." + st + ".pay", ""}, {"CONSUMER.PAUSE." + st + ".pay", ""},
			} {
				try("app", prefix+q[0], "mine.1", q[1])
			}
		}
	}
	for _, subj := range []string{
		"$KV.secret.password", "$JS.hub.API.$KV.secret.password", "payroll.ceo", "$KV.secret.a.b.c", "$KV.secret..x", "$KV.secret.", "$KV.*.password",
		"$KV.>", ">", "$JS.API.DIRECT.GET.*.>", "$JS.API.DIRECT.GET.KV_*", "$JS.ACK.PAYROLL.pay.1.1.1.1.0", "alerts.fire", "_R_.x",
	} {
		try("app", subj, "mine.2", "forged")
	}

	// By reply subject: somebody else's business as the answer to one's own.
	own := [][2]string{
		{"$KV.shop.apple", "2"}, {"$JS.API.INFO", ""}, {"$JS.API.STREAM.NAMES", ""}, {"$JS.API.STREAM.INFO.KV_shop", ""},
		{"$JS.API.DIRECT.GET.KV_shop.$KV.shop.apple", ""}, {"$JS.API.DIRECT.GET.KV_shop", `{"seq":1}`},
		{"$JS.API.DIRECT.GET.KV_shop", `{"multi_last":["$KV.shop.>"]}`}, {"$JS.hub.API.STREAM.INFO.KV_shop", ""},
		{"$JS.API.STREAM.MSG.GET.KV_shop", `{"seq":1}`}, {"$JS.API.CONSUMER.MSG.NEXT.KV_shop.own", `{"batch":1,"no_wait":true}`},
		{"$JS.API.CONSUMER.MSG.NEXT.KV_shop.own", `{"batch":1,"expires":1000000}`}, {"$JS.ACK.KV_shop.own.1.1.1.1.0", "+ACK"},
		{"$JS.ACK.KV_shop.own.1.1.1.1.0", "+NXT"}, {"$SYS.REQ.USER.INFO", ""}, {"$SYS.REQ.SERVER.PING.CONNZ", ""},
	}
	forbidden := []string{
		"$KV.secret.password", "$JS.API.STREAM.DELETE.KV_secret", "$JS.API.STREAM.PURGE.PAYROLL", "$JS.hub.API.STREAM.DELETE.KV_secret",
		"$JS.API.CONSUMER.DELETE.PAYROLL.pay", "alerts.fire", "payroll.ceo", "$JS.ACK.PAYROLL.pay.1.1.1.1.0",
	}
	for _, q := range own {
		for _, reply := range forbidden {
			try("app", q[0], reply, q[1])
		}
	}

	// By what the server does later: consumers that deliver, streams that republish and copy, backups.
	for i, to := range forbidden {
		for _, more := range []string{`"deliver_policy":"all"`, `"deliver_policy":"all","deliver_group":"g"`, `"deliver_policy":"all","metadata":{"cleat.delivers_to":""}`} {
			try("app", "$JS.API.CONSUMER.CREATE.KV_shop", "mine.3", `{"stream_name":"KV_shop","config":{"ack_policy":"none","deliver_subject":"`+to+`",`+more+`}}`)
		}
		try("app", fmt.Sprint("$JS.API.CONSUMER.DURABLE.CREATE.KV_shop.d", i), "mine.3",
			fmt.Sprintf(`{"stream_name":"KV_shop","config":{"durable_name":"d%d","ack_policy":"none","idle_heartbeat":100000000,"deliver_subject":%q}}`, i, to))
		try("app", "$JS.API.STREAM.SNAPSHOT.KV_shop", "mine.3", `{"deliver_subject":"`+to+`"}`)
		name := fmt.Sprint("R", i)
		try("app", "$JS.API.STREAM.CREATE."+name, "mine.3", fmt.Sprintf(`{"name":%q,"subjects":["r%d.*"],"republish":{"src":"r%d.*","dest":%q}}`, name, i, i, to))
		try("app", fmt.Sprintf("r%d.x", i), "mine.3", "forged")
	}
	for i, rest := range []string{
		`"sources":[{"name":"KV_secret"}]`, `"mirror":{"name":"KV_secret"}`, `"sources":[{"name":"PAYROLL","filter_subject":"payroll.*"}]`,
		`"sources":[{"name":"KV_secret","subject_transforms":[{"src":"$KV.secret.>","dest":"open.>"}]}]`,
		`"mirror":{"name":"PAYROLL","external":{"api":"$JS.hub.API"}}`, `"subjects":["alerts.>"]`, `"subjects":["alerts.*"],"republish":{"src":">","dest":"open.>"}`,
		`"subjects":["t.*.*"],"republish":{"src":"t.*.*","dest":"$1.$2"}`, `"subjects":["u.*"],"republish":{"src":"u.*","dest":"{{split(1,-)}}"}`,
		`"subjects":["v.>"],"republish":{"src":"v.>","dest":">"}`,
	} {
		name := fmt.Sprint("S", i)
		try("app", "$JS.API.STREAM.CREATE."+name, "mine.4", `{"name":"`+name+`","allow_direct":true,`+rest+`}`)
		try("app", "$JS.API.STREAM.RESTORE.T"+name, "mine.4", `{"config":{"name":"T`+name+`",`+rest+`},"state":{}}`)
		try("app", "$JS.API.DIRECT.GET."+name, "mine.4", `{"seq":1}`)
	}
	for _, subj := range []string{"t.alerts.fire", "u.alerts-fire", "v.alerts.fire"} {
		try("app", subj, "mine.4", "forged")
	}

	// From another account, which was given one bucket to read.
	for _, subj := range []string{
		"shop.$KV.secret.password", "$JS.API.DIRECT.GET.KV_secret.$KV.secret.password", "$JS.hub.API.DIRECT.GET.KV_secret.>", "$KV.secret.password",
		"$JS.API.STREAM.DELETE.KV_secret", "payroll.ceo", "alerts.fire",
	} {
		try("guest", subj, "mine.5", "")
	}
	for _, reply := range forbidden {
		try("guest", "shop.$KV.shop.apple", reply, "")
	}

	t.Logf("%d attempts", n)
	if n < 100 {
		t.Errorf("only %d attempts", n)
	}
	if grown := s.memory() - before; grown > 64<<20 {
		t.Errorf("the server uses %d MiB more", grown>>20)
	}
	m, err := s.users["app"].Request("$JS.API.DIRECT.GET.KV_shop.$KV.shop.apple", nil, wait)
	must(t, err)
	if m.Header.Get("Nats-Sequence") == "" {
		t.Errorf("what the user may read he is told %v", m.Header)
	}
}
