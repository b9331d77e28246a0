package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/auth"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/storage"
)

// socket is a client's connection, which collects what the server sends.
type socket struct{ text }

func (s *socket) Offer(p []byte) (int, bool, error) {
	n, err := s.Write(p)
	return n, true, err
}
func (*socket) Acknowledged() uint64 { return 0 }
func (*socket) StartWriter()         {}
func (*socket) Abort(bool, error)    {}
func (*socket) Flushed()             {}

// user is a client with permissions. It works in a synctest bubble only.
type user struct {
	*broker.Client
	socket *socket
}

// user connects a client that may publish as allowed and denied. Its inbox is "me".
func (s *server) user(account string, allow, deny []string) *user {
	s.t.Helper()
	p, err := auth.Compile(&auth.Rules{Publish: auth.Subjects{Allow: allow, Deny: deny}})
	if err != nil {
		s.t.Fatal(err)
	}
	if allow == nil && deny == nil {
		p = nil
	}
	u := &user{socket: new(socket)}
	u.Client = s.opts.Broker.NewClient(1, u.socket, 1<<20)
	u.Bind(s.opts.Broker.Account(account), broker.Identity{User: "u", Permissions: p}, broker.Traits{Headers: true, Echo: true})
	if err := u.Subscribe("me.>", "", "1"); err != nil {
		s.t.Fatal(err)
	}
	s.t.Cleanup(u.Close)
	return u
}

// send publishes and returns everything that the client has received since.
func (u *user) send(subj, reply, header, data string) string {
	before := len(u.socket.String())
	var out broker.Batch
	u.Publish(&out, nil, []byte(subj), []byte(reply), []byte(header), []byte(data))
	out.Flush()
	time.Sleep(time.Second)
	return u.socket.String()[before:]
}

// code publishes and returns the error code in the answer, or 0.
func (u *user) code(t *testing.T, subj, header, data string) (code uint16) {
	t.Helper()
	answer := u.send(subj, "me.1", header, data)
	if !strings.Contains(answer, "MSG me.1") {
		t.Fatalf("no answer to %s: %q", subj, answer)
	}
	if _, rest, ok := strings.Cut(answer, `"err_code":`); ok {
		_, _ = fmt.Sscan(strings.Replace(rest, ",", " ", 1), &code)
	}
	return code
}

func codeOf(e *api.Error) uint16 {
	if e == nil {
		return 0
	}
	return e.ErrCode
}

func block(lines string) string { return string(scheduleHeader(lines)) }

const shop = `{"name":"S","subjects":["s.>"],"allow_msg_schedules":true,"allow_direct":true,"allow_batched":true}`

func TestHeadersNeedPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(shop)
		err := s.opts.Broker.Share(map[string]broker.Sharing{
			"$G":   {Exports: []broker.Export{{Service: true, Subject: "s.>"}}},
			"PART": {Imports: []broker.Import{{Service: true, Account: "$G", Subject: "s.cart.*"}}},
			"ALL":  {Imports: []broker.Import{{Service: true, Account: "$G", Subject: "s.>"}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		writer := s.user("$G", []string{"s.cart.>", "$JS.API.DIRECT.GET.S.s.cart.>"}, nil)
		part, all, limited := s.user("PART", nil, nil), s.user("ALL", nil, nil), s.user("ALL", []string{"s.cart.>"}, nil)
		const plan = "Nats-Schedule: @hourly|Nats-Schedule-Target: "
		for i, c := range []struct {
			by           *user
			subj, header string
			want         *api.Error
		}{
			{writer, "s.cart.x", block(plan + "s.cart.t"), nil},
			{writer, "s.cart.x", block(plan + "s.price"), api.ErrScheduleTargetInvalid},
			{writer, "s.cart.x", "Nats-Schedule:\r\nNats-Schedule: @hourly\r\nNats-Schedule-Target: s.price\r\n\r\n", api.ErrScheduleTargetInvalid},
			{writer, "s.cart.x", "Nats-Schedule-Target: s.cart.t\r\nNats-Schedule: @hourly\r\nNats-Schedule-Target: s.price\r\n\r\n", api.ErrScheduleTargetInvalid},
			{writer, "s.cart.x", block("Nats-Schedule:|" + plan + "s.price"), api.ErrSchedulePatternInvalid},
			{writer, "s.cart.x", block(plan + "s.cart.t|Nats-Schedule-Source: s.cart.s"), nil},
			{writer, "s.cart.x", block(plan + "s.cart.t|Nats-Schedule-Source: s.secret"), api.ErrScheduleSourceInvalid}, // It may subscribe to it.
			{writer, "s.cart.x", block("Nats-Schedule-Next: purge|Nats-Scheduler: s.cart.t"), nil},
			{writer, "s.cart.x", block("Nats-Schedule-Next: purge|Nats-Scheduler: s.price"), api.ErrSchedulerInvalid},
			{writer, "s.cart.x", block("Nats-Rollup: sub"), nil},
			{writer, "s.cart.>", block("Nats-Rollup: sub"), nil},
			{writer, "s.cart.x", block("Nats-Rollup: all"), api.ErrRollupFailed},
			{writer, "s.cart.x", block("Nats-Rollup:|Nats-Rollup: ALL"), api.ErrRollupFailed},
			{part, "s.cart.x", block("Nats-Rollup: all"), api.ErrRollupFailed},
			{part, "s.cart.>", block("Nats-Rollup: sub"), api.ErrRollupFailed}, // The import's * matches the token.
			{part, "s.cart.>", block(plan + "s.cart.t"), api.ErrRollupFailed},  // A schedule rolls up its subject.
			{part, "s.cart.x", block(plan + "s.price"), api.ErrScheduleTargetInvalid},
			{limited, "s.cart.x", block("Nats-Rollup: all"), api.ErrRollupFailed},
			{all, "s.cart.x", block("Nats-Rollup: all"), nil},
		} {
			if got := c.by.code(t, c.subj, c.header, ""); got != codeOf(c.want) {
				t.Errorf("case %d, %q: error %d, want %v", i, c.header, got, c.want)
			}
		}
	})
}

// A message that the server relays keeps its original sender's headers, but has none of that sender's permissions.
func TestRelayedMessagesHaveNoPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, func(o *Options) { o.Restricted = func(string) bool { return true } })
		admin, u := s.user("$G", nil, nil), s.user("$G", nil, []string{"s.price", "$JS.API.*.*.S", "$JS.API.*.*.S.>", "$JS.API.*.*.*.S", "$JS.API.*.*.*.S.>"})
		admin.code(t, apiPrefix+"STREAM.CREATE.S", "", shop)
		admin.code(t, "s.price", "", "ten")
		for name, to := range map[string]string{"R": "s.cart.x", "Q": apiPrefix + "STREAM.CREATE.COPY"} {
			cfg := fmt.Sprintf(`{"name":%q,"allow_rollup_hdrs":true,"republish":{"src":%[1]q,"dest":%q}}`, name, to)
			if code := u.code(t, apiPrefix+"STREAM.CREATE."+name, "", cfg); code != 0 {
				t.Fatal(name, code)
			}
		}
		u.code(t, "R", "", "plain")
		u.code(t, "R", block("Nats-Rollup: all"), "")
		u.code(t, "Q", "", `{"name":"COPY","sources":[{"name":"S"}]}`)
		if state := s.info("S").State; state.Msgs != 2 || state.LastSeq != 2 {
			t.Errorf("the stream should hold the price and the plain message: %+v", state)
		}
		if s.cluster.Stream("$G", "COPY") != nil {
			t.Error("a republished request has created a copy of a denied stream")
		}
	})
}

func TestConfigurationsNeedPermissions(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, func(o *Options) { o.Domain = "hub" })
		s.create(shop)
		s.create(`{"name":"MINE"}`)
		u := s.user("$G", nil, []string{"s.>", "$JS.API.*.*.S", "$JS.API.*.*.S.>", "$JS.API.*.*.*.S", "$JS.API.*.*.*.S.>"})
		for i, c := range []struct {
			more    string
			allowed bool
		}{
			{`"republish":{"src":"*.*","dest":"out.$1.$2"}`, true},
			{`"republish":{"src":"*.*","dest":"$1.$2"}`, false},
			{`"republish":{"src":"*.*","dest":"$+1.$2"}`, false},
			{`"republish":{"src":"*.*","dest":"{{ Wildcard(1) }}.x"}`, false},
			{`"republish":{"src":"*.*","dest":"{{split(1,-)}}"}`, false},
			{`"sources":[{"name":"MINE","external":{"api":"$JS.hub.API","deliver":"d"}}]`, true},
			{`"sources":[{"name":"S","external":{"api":"$JS.hub.API","deliver":"d"}}]`, false},
			{`"mirror":{"name":"S","external":{"api":"$JS.hub.API","deliver":"d"}}`, false},
			{`"sources":[{"name":"MINE","external":{"deliver":"s.x"}}]`, false},
		} {
			name := fmt.Sprint("T", i)
			if code := u.code(t, apiPrefix+"STREAM.CREATE."+name, "", `{"name":"`+name+`",`+c.more+`}`); (code == 0) != c.allowed {
				t.Errorf("%s: error %d", c.more, code)
			}
		}
		// The source is the same, and only its deliver prefix changes.
		if u.code(t, apiPrefix+"STREAM.UPDATE.T5", "", `{"name":"T5","sources":[{"name":"MINE","external":{"api":"$JS.hub.API","deliver":"s.x"}}]}`) == 0 {
			t.Error("an update has moved the deliveries into a denied stream")
		}
	})
}

// An account that may create consumers in another one cannot have them deliver into its streams.
func TestImporterCannotDeliverIntoStreams(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, func(o *Options) { o.Restricted = func(string) bool { return true } })
		s.lend()
		owner, guest := s.user("O", nil, nil), s.user("$G", nil, nil)
		owner.code(t, apiPrefix+"STREAM.CREATE.S", "", shop)
		owner.code(t, apiPrefix+"STREAM.CREATE.NEWS", "", `{"name":"NEWS"}`)
		owner.code(t, "NEWS", "", "x")
		guest.code(t, "far.api.CONSUMER.CREATE.NEWS", "", `{"stream_name":"NEWS","config":{"deliver_subject":"s.x"}}`)
		guest.code(t, apiPrefix+"STREAM.CREATE.C", "", `{"name":"C","sources":[{"name":"NEWS","external":{"api":"far.api","deliver":"s.y"}}]}`)
		if state := s.in("O").info("S").State; state.Msgs != 0 {
			t.Errorf("%+v", state)
		}
	})
}

func TestFastBatchWithPermissionsAndImports(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(shop)
		err := s.opts.Broker.Share(map[string]broker.Sharing{
			"$G": {Exports: []broker.Export{{Service: true, Subject: "s.>"}}},
			"B":  {Imports: []broker.Import{{Service: true, Account: "$G", Subject: "s.>"}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		for _, account := range []string{"$G", "B"} {
			u := s.user(account, []string{"s.>"}, nil)
			u.send("s.a", "me.b.10.fail.1.0.$FI", "", "one")
			if got := u.send("s.a", "me.b.10.fail.2.2.$FI", "", "two"); !strings.Contains(got, `"batch":"b","count":2`) {
				t.Errorf("%s: %q", account, got)
			}
		}
	})
}

func TestScheduleSurvivesAnotherSchedulesMessage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(shop)
		in := func(d time.Duration, target string) string {
			return "Nats-Schedule: @at " + time.Now().Add(d).UTC().Format(time.RFC3339) + "; Nats-Schedule-Target: " + target
		}
		for _, name := range []string{"s.second", "s.canceled"} {
			s.request(name, in(20*time.Second, name+".done"), "two")
			s.request(name+".first", in(5*time.Second, name), "one")
		}
		time.Sleep(10 * time.Second)
		if m := s.request("s.x", "Nats-Schedule-Next: purge; Nats-Scheduler: s.canceled", ""); strings.Contains(m.data, "error") {
			t.Error(m)
		}
		s.restart()
		time.Sleep(30 * time.Second)
		for subj, want := range map[string]string{"s.second.done": "two", "s.second": "one", "s.canceled.done": ""} {
			if m := s.request(apiPrefix+"DIRECT.GET.S."+subj, "", ""); m.data != want {
				t.Errorf("%s: %v, want %q", subj, m, want)
			}
		}
	})
}

func TestRepublishAfterTransform(t *testing.T) {
	s := startServer(t, nil)
	out, _ := s.listen("c.>")
	s.create(`{"name":"T","subjects":["a.*.>"],"subject_transform":{"src":"a.*.>","dest":"c.$1.>"},"republish":{"src":">","dest":">"}}`)
	s.ok("a.b.x", "hello")
	if m := <-out; m.subject != "c.b.x" || m.data != "hello" {
		t.Errorf("%+v", m)
	}
	if m := s.request(apiPrefix+"STREAM.CREATE.U", "", `{"name":"U","subjects":["u.>"],"subject_transform":{"src":"u.>","dest":"u.v.>"},"republish":{"src":">","dest":">"}}`); !strings.Contains(m.data, "cycle") {
		t.Error(m)
	}
}

func TestValuesOutOfRangeAreRefused(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"N","allow_msg_counter":true}`)
	for _, c := range [][3]string{
		{apiPrefix + "STREAM.CREATE.S", "", `{"name":"S","subjects":["in.*"],"republish":{"src":"in.*","dest":"out.{{partition(4294967296,1)}}"}}`},
		{apiPrefix + "STREAM.CREATE.S", "", `{"name":"S","subjects":["in.*"],"subject_transform":{"src":"in.*","dest":"` + strings.Repeat("$1.", 300) + `x"}}`},
		{apiPrefix + "STREAM.CREATE.S", "", `{"name":"S","mirror":{"name":"N","opt_start_time":"2030-01-01T00:00:00+24:00"}}`},
		{apiPrefix + "CONSUMER.CREATE.N.\xff", "", `{"stream_name":"N","config":{}}`},
		{"N", "Nats-Incr: " + strings.Repeat("9", 2000), ""},
	} {
		if m := s.request(c[0], c[1], c[2]); !strings.Contains(m.data, `"err_code"`) {
			t.Errorf("%.200q: %.200s", c, m.data)
		}
	}
	for name, m := range map[string]storage.Message{
		"line break": {Subject: "a 1 0\r\n\r\nPING", Time: 1},
		"time":       {Subject: "a", Time: 1<<63 - 1},
		"schedule":   {Subject: "a", Time: 1, Header: scheduleHeader("Nats-Schedule: @hourly|Nats-Schedule-Target: a b")},
	} {
		if r := s.restore(shop, "", archiveOf(t, nil, 1, m), 0); r.Error == nil {
			t.Errorf("%s: restored", name)
		}
	}
	if r := s.restore(shop, "", archiveOf(t, nil, 1<<64-1, storage.Message{Subject: "a", Time: 1}), 0); r.Error == nil {
		t.Error("the last sequence there is was restored")
	}
}

func TestRollupOfASourceStaysInItsOrigin(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"O","allow_rollup_hdrs":true}`)
	s.create(`{"name":"S","subjects":["own"],"allow_rollup_hdrs":true,"sources":[{"name":"O"}]}`)
	s.ok("own", "v")
	s.request("O", "Nats-Rollup:; Nats-Rollup: all; Nats-Rollup: all", "")
	if i := s.await("S", func(i *api.StreamInfo) bool { return i.State.LastSeq == 2 }); i.State.Msgs != 2 {
		t.Errorf("%+v", i.State)
	}
}

// A source looks for its position among the stream's messages. It must not visit every sequence between them.
func TestSourceOfAStreamWithAHugeGap(t *testing.T) {
	s := startServer(t, nil)
	s.create(`{"name":"O"}`)
	s.ok("O", "v")
	archive := archiveOf(t, nil, 1, storage.Message{Subject: "a", Time: 1})
	if r := s.restore(`{"name":"S","sources":[{"name":"O"}]}`, `,"state":{"last_seq":4611686018427387904}`, archive, 0); r.Error != nil {
		t.Fatal(r.Error)
	}
	s.await("S", func(i *api.StreamInfo) bool { return i.State.Msgs == 2 })
}

func scheduleHeader(lines string) []byte {
	return []byte("NATS/1.0\r\n" + strings.ReplaceAll(lines, "|", "\r\n") + "\r\n\r\n")
}
