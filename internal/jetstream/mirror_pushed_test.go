package jetstream

import (
	"encoding/json"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
)

// in returns the server as the clients of another account see it.
func (s *server) in(account string) *server {
	o := *s
	o.account, o.inbox = s.opts.Broker.Account(account), make(chan message, 1<<16)
	o.account.Subscribe("_INBOX.>", "", func(m *broker.Msg) {
		o.inbox <- message{m.Subject, m.Reply, string(m.Header), string(m.Data)}
	})
	return &o
}

// lend lets account $G reach the streams of account O under the prefix far.api.
func (s *server) lend() *server {
	s.t.Helper()
	o := s.in("O")
	err := s.opts.Broker.Share(map[string]broker.Sharing{
		"O": {Exports: []broker.Export{{Service: true, Subject: "$JS.API.>", Many: true}, {Service: true, Subject: "$JS.FC.>"}, {Subject: "to.g.>"}}},
		"$G": {Imports: []broker.Import{
			{Service: true, Account: "O", Subject: "$JS.API.>", To: "far.api.>"},
			{Service: true, Account: "O", Subject: "$JS.FC.>"},
			{Account: "O", Subject: "to.g.>"},
		}},
	})
	if err != nil {
		s.t.Fatal(err)
	}
	return o
}

const farAway = `"external":{"api":"far.api","deliver":"to.g"}`

func TestMirrorOfAnotherAccount(t *testing.T) { synctest.Test(t, testMirrorOfAnotherAccount) }

func testMirrorOfAnotherAccount(t *testing.T) {
	s := startServer(t, nil)
	o := s.lend()
	s.create(`{"name":"S","mirror":{"name":"S",` + farAway + `}}`) // Of the same name.
	s.await("S", func(i *api.StreamInfo) bool { return i.Mirror.Error != nil && i.Mirror.Active == -1 })
	o.create(`{"name":"S","subjects":["o.>"]}`)
	const n = 600
	for k := range n {
		o.request(fmt.Sprintf("o.%d", k), "X: 1", "v")
	}
	o.request("$JS.API.STREAM.MSG.DELETE.S", "", `{"seq":5}`)
	o.request("$JS.API.STREAM.MSG.DELETE.S", "", fmt.Sprintf(`{"seq":%d}`, n))
	same := func(i *api.StreamInfo) bool {
		at := o.info("S").State
		return i.State.LastSeq >= at.LastSeq-1 && i.State.Msgs >= at.Msgs && i.Mirror.Error == nil && i.Mirror.Lag == 0 && i.Mirror.Active >= 0
	}
	if i := s.await("S", same); i.Mirror.External == nil || i.Mirror.External.APIPrefix != "far.api" {
		t.Fatalf("%+v", i.Mirror)
	}
	for _, seq := range []int{1, n / 2, n - 1} {
		get := func(s *server) string {
			return s.request("$JS.API.STREAM.MSG.GET.S", "", fmt.Sprintf(`{"seq":%d}`, seq)).data
		}
		if a, b := get(o), get(s); a != b {
			t.Fatalf("%s became %s", a, b)
		}
	}
	s.restart()
	o = s.lend()
	o.request("o.last", "", "v")
	s.await("S", same)
	// After its promotion, the mirror continues as an ordinary stream.
	s.request("$JS.API.STREAM.UPDATE.S", "", `{"name":"S","subjects":["s"]}`)
	if m := s.request("s", "", "v"); m.data != fmt.Sprintf(`{"stream":"S","seq":%d}`, n+2) {
		t.Fatal(m.data)
	}
}

func TestSourcesOfAnotherAccount(t *testing.T) { synctest.Test(t, testSourcesOfAnotherAccount) }

func testSourcesOfAnotherAccount(t *testing.T) {
	s := startServer(t, nil)
	o := s.lend()
	o.create(`{"name":"O","subjects":["o.>"]}`)
	for k := range 10 {
		o.request(fmt.Sprintf("o.%d.keep", k), "Nats-Msg-Id: "+fmt.Sprint(k), "v")
		o.request(fmt.Sprintf("o.%d.drop", k), "", "v")
	}
	s.create(`{"name":"A","sources":[{"name":"O",` + farAway + `,"subject_transforms":[{"src":"o.*.keep","dest":"a.$1"}]},` +
		`{"name":"O",` + farAway + `,"opt_start_seq":20}]}`)
	s.await("A", hasMsgs(11))
	s.restart()
	o = s.lend()
	o.request("o.last.keep", "", "v")
	s.await("A", hasMsgs(13))
	var r api.MsgGetResponse
	m := s.request("$JS.API.STREAM.MSG.GET.A", "", `{"last_by_subj":"a.last"}`)
	if err := json.Unmarshal([]byte(m.data), &r); err != nil || r.Error != nil {
		t.Fatal(m.data)
	}
	want := "NATS/1.0\r\nNats-Stream-Source: O:" + api.ShortHash("far.api") + " 21 o.*.keep a.$1 o.last.keep\r\n\r\n"
	if string(r.Message.Header) != want {
		t.Fatalf("got %q, want %q", r.Message.Header, want)
	}
	// A recreated origin is a new stream, which is copied from its start.
	o.request("$JS.API.STREAM.DELETE.O", "", "")
	o.create(`{"name":"O","subjects":["o.>"]}`)
	o.request("o.new.keep", "", "v")
	s.await("A", func(i *api.StreamInfo) bool { return i.State.Msgs == 14 })
}

// A consumer that was created in advance feeds the copy, which acknowledges the copied messages.
func TestCopiesByNamedConsumer(t *testing.T) { synctest.Test(t, testCopiesByNamedConsumer) }

func testCopiesByNamedConsumer(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"O","subjects":["o"],"retention":"interest"}`)
	s.ok("$JS.API.CONSUMER.CREATE.O.c", `{"stream_name":"O","config":{"durable_name":"c","deliver_subject":"deliver","ack_policy":"flow_control","max_ack_pending":10}}`)
	s.create(`{"name":"A","sources":[{"name":"O","consumer":{"name":"c","deliver_subject":"deliver"}}]}`)
	for range 25 {
		s.request("o", "", "v")
	}
	s.await("A", hasMsgs(25))
	s.await("O", hasMsgs(0))
	s.restart()
	s.request("o", "", "v")
	s.await("A", hasMsgs(26))
	s.await("O", hasMsgs(0))
}

// An origin that removes acknowledged messages keeps them for a copy, even if the copy names no consumer.
func TestCopiesOfWork(t *testing.T) { synctest.Test(t, testCopiesOfWork) }

func testCopiesOfWork(t *testing.T) {
	s := startServer(t, nil)
	o := s.lend()
	o.create(`{"name":"O","subjects":["o"],"retention":"workqueue"}`)
	for range 5 {
		o.request("o", "", "v")
	}
	s.create(`{"name":"A","sources":[{"name":"O",` + farAway + `}]}`)
	s.await("A", hasMsgs(5))
	o.await("O", hasMsgs(0))
	s.restart()
	o = s.lend()
	o.request("o", "", "v")
	s.await("A", hasMsgs(6))
	o.await("O", hasMsgs(0))
	s.request("$JS.API.STREAM.DELETE.A", "", "")
	o.await("O", func(i *api.StreamInfo) bool { return i.State.Consumers == 0 })
}
