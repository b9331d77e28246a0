package compat

import (
	"bufio"
	"bytes"
	"encoding/json"
	"fmt"
	"io"
	"net"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/klauspost/compress/gzip"
	"github.com/klauspost/compress/s2"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
)

const traced = `accounts {
  A { jetstream: enabled
    users: [ {user: ann, password: x}, {user: ape, password: x, permissions: {publish: {deny: "no.>"}, subscribe: {deny: "plain.hidden"}}} ]
    mappings: { "old.*": "new.$1" }
    msg_trace: { dest: "account.traces", sampling: "100%" }
    exports: [ {stream: "news.>"}, {stream: "more.>"}, {service: "time.>", allow_trace: true}, {service: "dark.>"} ] }
  B { users: [ {user: bob, password: x} ]
    imports: [ {stream: {account: A, subject: "news.>"}, prefix: "a", allow_trace: true}, {stream: {account: A, subject: "more.>"}, prefix: "b"}
      {service: {account: A, subject: "time.>"}, to: "zeit.>"}, {service: {account: A, subject: "dark.>"}} ] }
}
`

// way is a trace event in a readable form that can be compared between servers.
func way(t *testing.T, m *nats.Msg) string {
	t.Helper()
	data := m.Data
	var r io.Reader
	switch m.Header.Get("Content-Encoding") {
	case "gzip":
		z, err := gzip.NewReader(bytes.NewReader(data))
		must(t, err)
		r = z
	case "snappy":
		r = s2.NewReader(bytes.NewReader(data))
	}
	if r != nil {
		var err error
		data, err = io.ReadAll(r)
		must(t, err)
	}
	var e struct {
		Server  struct{ Name, ID, Ver string }
		Request struct {
			Header  map[string][]string
			MsgSize int
		}
		Hops   int
		Events []map[string]any
	}
	must(t, json.Unmarshal(data, &e))
	if e.Server.Name == "" || e.Server.ID == "" || e.Server.Ver == "" || e.Request.MsgSize == 0 || len(e.Request.Header) == 0 {
		t.Errorf("something is missing in %s", data)
	}
	var b strings.Builder
	for i, one := range e.Events {
		if i > 0 {
			b.WriteString(" | ")
		}
		fmt.Fprint(&b, one["type"])
		delete(one, "type")
		if _, err := time.Parse(time.RFC3339Nano, fmt.Sprint(one["ts"])); err != nil {
			t.Errorf("%v in %s", err, data)
		}
		delete(one, "ts")
		delete(one, "cid")
		var names []string
		for name := range one {
			names = append(names, name)
		}
		slices.Sort(names)
		for _, name := range names {
			fmt.Fprintf(&b, " %s=%v", name, one[name])
		}
	}
	if e.Hops > 0 {
		fmt.Fprintf(&b, " hops=%d", e.Hops)
	}
	return b.String()
}

// A publisher that requests a trace receives the message's path, in the same form as from nats-server.
func TestTrace(t *testing.T) { traces(t, nil) }

func TestTraceReference(t *testing.T) { traces(t, []string{reference(t)}) }

func traces(t *testing.T, command []string) {
	s, err := process.OpenCommand(t.TempDir(), traced, command)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	as := func(user string, o ...nats.Option) *nats.Conn {
		return s.Connect(t, append(o, nats.UserInfo(user, "x"), nats.Name(user), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))...)
	}
	ann, ape, bob := as("ann", nats.NoEcho()), as("ape"), as("bob")
	js, err := jetstream.New(ann)
	must(t, err)
	ctx := testContext(t)
	_, err = js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"st.>"}, SubjectTransform: &jetstream.SubjectTransformConfig{Source: "st.a.*", Destination: "st.b.$1"}})
	must(t, err)
	arrived := make(chan string, 100)
	listen := func(nc *nats.Conn, subject, queue string) {
		_, err := nc.QueueSubscribe(subject, queue, func(m *nats.Msg) { arrived <- m.Sub.Subject })
		must(t, err)
	}
	listen(ape, "new.*", "")
	listen(ape, "plain.>", "")
	listen(ape, "plain.*", "workers")
	listen(ann, "own", "")
	listen(ape, "time.>", "")
	listen(ape, "dark.>", "")
	listen(bob, "a.news.>", "")
	listen(bob, "b.more.>", "")
	must(t, ape.Flush())
	must(t, bob.Flush())
	must(t, ann.Flush())

	const denied = "Not delivered because subscription denies this subject"
	for _, step := range []struct {
		who      *nats.Conn
		subject  string
		header   string // besides that of the destination
		want     string // of the event, after the arrival
		arrives  string // unless it is only traced
		encoding string // of the event
	}{
		{who: ann, subject: "nobody"},
		{who: ann, subject: "old.x", want: "sm to=new.x | eg kind=0 name=ape sub=new.*", arrives: "new.*"},
		{who: ann, subject: "own", want: "eg error=Not delivered because of no echo kind=0 name=ann sub=own"},
		{who: ann, subject: "plain.x", want: "eg kind=0 name=ape sub=plain.> | eg kind=0 name=ape queue=workers sub=plain.*", arrives: "plain.* plain.>"},
		{who: ann, subject: "plain.hidden", want: "eg error=" + denied + " kind=0 name=ape sub=plain.> | eg error=" + denied + " kind=0 name=ape queue=workers sub=plain.*"},
		{who: ape, subject: "no.way", want: `error=Permissions Violation for Publish to "no.way"`},
		{who: ann, subject: "news.x", want: "se acc=B to=a.news.x | eg acc=B kind=0 name=bob sub=news.>", arrives: "a.news.>"},
		{who: ann, subject: "more.x", want: "se acc=B to=b.more.x", arrives: "b.more.>"},
		{who: bob, subject: "zeit.now", want: "si acc=A from=zeit.now to=time.now | eg acc=A kind=0 name=ape sub=time.>", arrives: "time.>"},
		{who: bob, subject: "dark.now", want: "si acc=A from=dark.now to=dark.now", arrives: "dark.>"},
		{who: ann, subject: "st.x", want: "js stream=S subject=st.x"},
		{who: ann, subject: "st.a.x", want: "js stream=S subject=st.b.x"},
		{who: ann, subject: "st.x", header: "Nats-Expected-Last-Sequence: 77", want: "js error=last sequence mismatch: 77 vs 2 stream=S"},
		{who: ann, subject: "st.x", header: "Nats-Expected-Last-Subject-Sequence: 77", want: "js error=last sequence by subject mismatch: 77 vs 1 stream=S"},
		{who: ann, subject: "st.x", header: "Nats-Expected-Stream: X", want: "js error=expected stream does not match stream=S"},
		{who: ann, subject: "$JS.API.INFO", want: "si acc=$SYS from=$JS.API.INFO to=$JS.API.INFO"},
		{who: ann, subject: "nobody", header: "Accept-Encoding: gzip", encoding: "gzip"},
		{who: ann, subject: "nobody", header: "Accept-Encoding: snappy", encoding: "snappy"},
		{who: ann, subject: "nobody", header: "Accept-Encoding: x", encoding: "identity"},
	} {
		for _, only := range []bool{true, false} {
			dest := step.who.NewRespInbox()
			events, err := step.who.SubscribeSync(dest)
			must(t, err)
			m := nats.NewMsg(step.subject)
			m.Header["Nats-Trace-Dest"] = []string{dest}
			if only {
				m.Header["Nats-Trace-Only"] = []string{"true"}
			}
			if name, value, ok := strings.Cut(step.header, ": "); ok {
				m.Header[name] = []string{value}
			}
			m.Data = []byte("x")
			must(t, step.who.PublishMsg(m))
			e, err := events.NextMsg(wait)
			must(t, err)
			got, arrival := way(t, e), fmt.Sprintf("kind=0 name=%s subj=%s", step.who.Opts.Name, step.subject)
			got = strings.TrimPrefix(strings.Replace(got, " "+arrival, "", 1), "in acc="+map[bool]string{true: "B", false: "A"}[step.who == bob])
			if got = strings.TrimLeft(got, " |"); got != step.want {
				t.Errorf("%s, only traced %v:\n got %s\nwant %s", step.subject, only, got, step.want)
			}
			equal(t, "encoding", e.Header.Get("Content-Encoding"), step.encoding)
			var came []string
			for len(strings.Join(came, " ")) < len(step.arrives) && !only {
				came = append(came, <-arrived)
			}
			slices.Sort(came)
			if got := strings.Join(came, " "); !only && got != step.arrives {
				t.Errorf("%s arrives at %q, want %q", step.subject, got, step.arrives)
			}
		}
	}
	time.Sleep(50 * time.Millisecond)
	if len(arrived) > 0 {
		t.Errorf("arrived: %q", <-arrived)
	}
	stored, err := js.Stream(ctx, "S")
	must(t, err)
	equal(t, "messages", stored.CachedInfo().State.LastSeq, 2)
	last, err := stored.GetLastMsgForSubject(ctx, "st.b.x")
	must(t, err)
	equal(t, "header", fmt.Sprint(last.Header), "map[Nats-Trace-Dest:[trace disabled]]")

	// A traceparent header also starts a trace, whose destination the account configures.
	events, err := ann.SubscribeSync("account.traces")
	must(t, err)
	m := nats.NewMsg("old.x")
	for _, flags := range []string{"00", "01"} {
		m.Header["traceparent"] = []string{"00-4bf92f3577b34da6a3ce929d0e0e4736-00f067aa0ba902b7-" + flags}
		m.Data = []byte(flags)
		must(t, ann.PublishMsg(m))
		equal(t, "it arrives at", <-arrived, "new.*")
	}
	e, err := events.NextMsg(wait)
	must(t, err)
	equal(t, "way", way(t, e), "in acc=A kind=0 name=ann subj=old.x | sm to=new.x | eg kind=0 name=ape sub=new.*")

	// An oversized message is dropped, and its sender is disconnected.
	dest := bob.NewRespInbox()
	events, err = bob.SubscribeSync(dest)
	must(t, err)
	raw, err := net.Dial("tcp", s.Addr)
	must(t, err)
	defer raw.Close()
	header := "NATS/1.0\r\nNats-Trace-Dest: " + dest + "\r\n\r\n"
	fmt.Fprint(raw, "CONNECT {\"user\":\"bob\",\"pass\":\"x\",\"headers\":true}\r\nPING\r\n")
	for lines := bufio.NewScanner(raw); lines.Scan() && lines.Text() != "PONG"; {
	}
	fmt.Fprintf(raw, "HPUB big %d 9000000\r\n%s", len(header), header)
	e, err = events.NextMsg(wait)
	must(t, err)
	equal(t, "way", way(t, e), "in acc=B error=maximum payload exceeded kind=0 subj=big")
}

// Each server reports its part of the path, and the parts fit together. A trace-only message is not delivered on any
// server.
func TestClusterTrace(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, traced)
	as := func(server int, user string) *nats.Conn {
		return servers[server].Connect(t, nats.UserInfo(user, "x"), nats.Name(fmt.Sprint(user, server)), nats.IgnoreDiscoveredServers())
	}
	ann, bob := as(0, "ann"), as(0, "bob")
	arrived := make(chan string, 100)
	for i := 1; i < 3; i++ {
		nc := as(i, "ann")
		for _, subject := range []string{"far", "time.>"} {
			_, err := nc.Subscribe(subject, func(m *nats.Msg) { arrived <- nc.Opts.Name })
			must(t, err)
		}
		spread(t, nc, servers, nats.UserInfo("ann", "x"))
	}
	nc := as(2, "bob")
	_, err := nc.Subscribe("a.news.>", func(m *nats.Msg) { arrived <- nc.Opts.Name })
	must(t, err)
	spread(t, nc, servers, nats.UserInfo("bob", "x"))
	for _, step := range []struct {
		who     *nats.Conn
		subject string
		want    []string
		arrives int
	}{
		{ann, "far", []string{
			"in acc=A kind=0 name=ann0 subj=far | eg hop=1 kind=1 name=n1 | eg hop=2 kind=1 name=n2 hops=2",
			"in acc=A kind=1 name=n0 subj=far | eg kind=0 name=ann1 sub=far",
			"in acc=A kind=1 name=n0 subj=far | eg kind=0 name=ann2 sub=far",
		}, 2},
		{ann, "news.x", []string{
			"in acc=A kind=0 name=ann0 subj=news.x | eg hop=1 kind=1 name=n2 hops=1",
			"in acc=A kind=1 name=n0 subj=news.x | se acc=B to=a.news.x | eg acc=B kind=0 name=bob2 sub=news.>",
		}, 1},
		{bob, "zeit.now", []string{
			"in acc=A kind=1 name=n0 subj=time.now | eg kind=0 name=ann1 sub=time.>",
			"in acc=A kind=1 name=n0 subj=time.now | eg kind=0 name=ann2 sub=time.>",
			"in acc=B kind=0 name=bob0 subj=zeit.now | si acc=A from=zeit.now to=time.now | eg hop=1 kind=1 name=n1 | eg hop=2 kind=1 name=n2 hops=2",
		}, 2},
	} {
		for _, only := range []bool{true, false} {
			dest := step.who.NewRespInbox()
			events, err := step.who.SubscribeSync(dest)
			must(t, err)
			m := nats.NewMsg(step.subject)
			m.Header["Nats-Trace-Dest"] = []string{dest}
			if only {
				m.Header["Nats-Trace-Only"] = []string{"true"}
			}
			must(t, step.who.PublishMsg(m))
			var got []string
			for range step.want {
				e, err := events.NextMsg(wait)
				must(t, err)
				got = append(got, way(t, e))
			}
			slices.Sort(got)
			if !slices.Equal(got, step.want) {
				t.Errorf("%s, only traced %v:\n got %s\nwant %s", step.subject, only, strings.Join(got, "\n     "), strings.Join(step.want, "\n     "))
			}
			for range step.arrives {
				if !only {
					<-arrived
				}
			}
			if len(arrived) > 0 {
				t.Errorf("%s arrives too often, at %s", step.subject, <-arrived)
			}
		}
	}
}
