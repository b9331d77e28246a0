package compat

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"regexp"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/nats-io/jsm.go"
	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/test/process"
	"github.com/cleatkv/cleat/test/schema"
)

// heard are events that somebody listens to.
type heard struct {
	t   *testing.T
	mu  sync.Mutex
	all []*nats.Msg
}

// listen collects events. Each has to be as its schema says.
func listen(t *testing.T, nc *nats.Conn, subject string) *heard {
	t.Helper()
	h := &heard{t: t}
	_, err := nc.Subscribe(subject, func(m *nats.Msg) {
		if bytes.Contains(m.Data, []byte(`"subject":""`)) {
			return // The reference tells of a restore twice, once without saying of what.
		}
		for _, problem := range schema.CheckEvent(m.Data) {
			t.Errorf("%s: %s in %s", m.Subject, problem, m.Data)
		}
		h.mu.Lock()
		defer h.mu.Unlock()
		h.all = append(h.all, m)
	})
	must(t, err)
	must(t, nc.Flush())
	return h
}

const advisories = "$JS.EVENT.ADVISORY."

// event is what the tests look at of all events.
type event struct {
	Subject string // of the request, in audits
	Server  any
	Client  struct {
		User, Name, Acc, Host, Lang string
		ID                          uint64
	}
	Request, Response, Reason string
	Conns                     int
}

func read(t *testing.T, m *nats.Msg) (e event) {
	t.Helper()
	must(t, json.Unmarshal(m.Data, &e))
	return e
}

// names waits until as many events have come as are wanted, and a moment for more, and returns what they are about.
func (h *heard) names(n int) (names []string) {
	h.t.Helper()
	for end := time.Now().Add(wait); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		h.mu.Lock()
		got := len(h.all)
		h.mu.Unlock()
		if got >= n {
			break
		}
	}
	time.Sleep(150 * time.Millisecond)
	h.mu.Lock()
	defer h.mu.Unlock()
	for _, m := range h.all {
		name := strings.TrimPrefix(m.Subject, advisories)
		if name == "API" {
			name += " " + strings.TrimPrefix(read(h.t, m).Subject, "$JS.API.")
		}
		names = append(names, name)
	}
	h.all = nil
	slices.Sort(names)
	return names
}

// Who listens learns of everything that happens to streams and consumers, and of every call of the API, once in the
// cluster, wherever he and the one who did it are connected.
func TestClusterAdvisories(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, "")
	nc := servers[0].Connect(t, nats.IgnoreDiscoveredServers(), nats.Name("somebody"))
	js, err := jetstream.New(nc)
	must(t, err)
	ctx := testContext(t)
	listener := servers[1].Connect(t, nats.IgnoreDiscoveredServers())
	events := listen(t, listener, advisories+">")
	spread(t, listener, servers)
	events.names(0) // Discard a late advisory for the readiness probe.

	for _, replicas := range []int{1, 3} {
		b := fmt.Sprint("b", replicas)
		st := "KV_" + b
		m, err := jsm.New(nc)
		must(t, err)
		dir := t.TempDir()
		elected := func(what string) []string { // One member always leads.
			if replicas == 1 {
				return nil
			}
			return []string{what}
		}
		for _, step := range []struct {
			what string
			do   func() error
			want []string
		}{
			{"create", func() error {
				_, err := js.CreateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: b, Replicas: replicas})
				return err
			}, append(elected("STREAM.LEADER_ELECTED."+st), "API INFO", "API STREAM.CREATE."+st, "STREAM.CREATED."+st)},
			{"update", func() error {
				_, err := js.UpdateKeyValue(ctx, jetstream.KeyValueConfig{Bucket: b, Replicas: replicas, Description: "x"})
				return err
			}, []string{"API INFO", "API STREAM.UPDATE." + st, "STREAM.UPDATED." + st}},
			{"refused", func() error {
				_, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: st, Subjects: []string{"other"}})
				if err == nil {
					return errors.New("created twice")
				}
				return nil
			}, []string{"API STREAM.CREATE." + st}},
			{"put and get", func() error {
				kv, err := js.KeyValue(ctx, b)
				must(t, err)
				_, err = kv.PutString(ctx, "k", "v")
				must(t, err)
				_, err = kv.Get(ctx, "k")
				return err
			}, []string{"API STREAM.INFO." + st}},
			{"consumer", func() error {
				_, err := js.CreateConsumer(ctx, st, jetstream.ConsumerConfig{Durable: "d"})
				return err
			}, append(elected("CONSUMER.LEADER_ELECTED."+st+".d"), "API CONSUMER.CREATE."+st+".d", "CONSUMER.CREATED."+st+".d")},
			{"snapshot", func() error {
				s, err := m.LoadStream(st)
				must(t, err)
				_, err = s.SnapshotToDirectory(context.Background(), dir)
				return err
			}, []string{"API STREAM.INFO." + st, "API STREAM.SNAPSHOT." + st, "STREAM.SNAPSHOT_CREATE." + st, "STREAM.SNAPSHOT_COMPLETE." + st}},
			{"delete consumer", func() error { return js.DeleteConsumer(ctx, st, "d") },
				[]string{"API CONSUMER.DELETE." + st + ".d", "CONSUMER.DELETED." + st + ".d"}},
			{"unused consumer", func() error {
				_, err := js.CreateConsumer(ctx, st, jetstream.ConsumerConfig{Name: "e", InactiveThreshold: 100 * time.Millisecond})
				return err
			}, []string{"API CONSUMER.CREATE." + st + ".e", "CONSUMER.CREATED." + st + ".e", "CONSUMER.DELETED." + st + ".e"}},
			{"delete", func() error { return js.DeleteKeyValue(ctx, b) },
				[]string{"API STREAM.DELETE." + st, "STREAM.DELETED." + st}},
			{"restore", func() error {
				_, _, err := m.RestoreSnapshotFromDirectory(context.Background(), st, dir)
				return err
			}, append(elected("STREAM.LEADER_ELECTED."+st), "API STREAM.RESTORE."+st, "STREAM.RESTORE_CREATE."+st,
				"STREAM.RESTORE_COMPLETE."+st, "STREAM.CREATED."+st)},
		} {
			must(t, step.do())
			slices.Sort(step.want)
			got := events.names(len(step.want))
			if !slices.Equal(got, step.want) {
				t.Errorf("%d replicas, %s:\n got %q\nwant %q", replicas, step.what, got, step.want)
			}
		}
	}
}

// An audit tells who asked for what, and what the answer was.
func TestAudit(t *testing.T) {
	t.Parallel()
	// The readiness probe has its own account, because the advisory for its request can arrive after a test subscribes.
	s := process.New(t, `accounts { A { users: [{user: ann, password: x}], jetstream: enabled }, B { users: [{user: bob, password: x}], jetstream: enabled }
  PROBE { users: [{user: probe, password: x}], jetstream: enabled } }
no_auth_user: probe`)
	ann := s.Connect(t, nats.UserInfo("ann", "x"), nats.Name("tool"))
	events := listen(t, ann, advisories+"API")
	others := listen(t, s.Connect(t, nats.UserInfo("bob", "x")), advisories+">")
	m, err := ann.Request("$JS.API.STREAM.DELETE.none", nil, wait)
	must(t, err)
	eventually(t, "the audit comes", func() bool { events.mu.Lock(); defer events.mu.Unlock(); return len(events.all) == 1 })
	e := read(t, events.all[0])
	id, err := ann.GetClientID()
	must(t, err)
	if e.Client.User != "ann" || e.Client.Name != "tool" || e.Client.Acc != "A" || e.Client.ID != id || e.Client.Host != "127.0.0.1" || e.Client.Lang != "go" ||
		e.Subject != "$JS.API.STREAM.DELETE.none" || e.Response != string(m.Data) || e.Server != "compat" {
		t.Errorf("%s", events.all[0].Data)
	}
	if got := others.names(0); len(got) != 0 {
		t.Errorf("another account hears %q", got)
	}
}

// Operators hear who comes and goes, who is not let in, and how many clients an account has.
func TestClusterClientEvents(t *testing.T) {
	t.Parallel()
	servers := process.NewCluster(t, 3, `accounts { $SYS { users: [{user: sys, password: sys}] }
  A { users: [{user: ann, password: x}], jetstream: enabled }, B { users: [{user: bob, password: x}], jetstream: enabled } }
no_auth_user: bob`)
	sys := servers[1].Connect(t, nats.UserInfo("sys", "sys"), nats.IgnoreDiscoveredServers())
	comes, goes := listen(t, sys, "$SYS.ACCOUNT.A.CONNECT"), listen(t, sys, "$SYS.ACCOUNT.A.DISCONNECT")
	counts, refused := listen(t, sys, "$SYS.ACCOUNT.A.SERVER.CONNS"), listen(t, sys, "$SYS.SERVER.*.CLIENT.AUTH.ERR")
	spread(t, sys, servers, nats.UserInfo("sys", "sys"))
	only := func(h *heard) event {
		t.Helper()
		eventually(t, "an event comes", func() bool { h.mu.Lock(); defer h.mu.Unlock(); return len(h.all) > 0 })
		time.Sleep(100 * time.Millisecond)
		h.mu.Lock()
		defer h.mu.Unlock()
		if len(h.all) != 1 {
			t.Errorf("%s came %d times", h.all[0].Subject, len(h.all))
		}
		e := read(t, h.all[0])
		h.all = nil
		return e
	}
	nc := servers[0].Connect(t, nats.UserInfo("ann", "x"), nats.Name("tool"), nats.IgnoreDiscoveredServers())
	if e := only(comes); e.Client.User != "ann" || e.Client.Acc != "A" || e.Client.Name != "tool" {
		t.Errorf("%+v", e)
	}
	equal(t, "clients", only(counts).Conns, 1)
	nc.Close()
	if e := only(goes); e.Client.User != "ann" || e.Reason != "Client Closed" {
		t.Errorf("%+v", e)
	}
	equal(t, "clients", only(counts).Conns, 0)
	if _, err := tryConnect(t, servers[2], nats.UserInfo("ann", "wrong"), nats.Name("thief"), nats.IgnoreDiscoveredServers()); !errors.Is(err, nats.ErrAuthorization) {
		t.Error(err)
	}
	if e := only(refused); e.Client.User != "ann" || e.Client.Name != "thief" || e.Client.Host != "127.0.0.1" || !regexp.MustCompile("(?i)authentication failure").MatchString(e.Reason) {
		t.Errorf("%+v", e)
	}
}

// Who listens hears how long messages take to be acknowledged, as often as the consumer says, and of atomic batches that come to nothing.
func TestMetrics(t *testing.T) {
	t.Parallel()
	t.Run("cleat", func(t *testing.T) { metrics(t, nil) })
	t.Run("nats-server", func(t *testing.T) { metrics(t, []string{reference(t)}) })
}

func metrics(t *testing.T, command []string) {
	s, err := process.OpenCommand(t.TempDir(), "", command)
	must(t, err)
	t.Cleanup(func() { s.Close() })
	ctx, nc := testContext(t), s.Connect(t)
	js, err := jetstream.New(nc)
	must(t, err)
	st, err := js.CreateStream(ctx, jetstream.StreamConfig{Name: "S", Subjects: []string{"s"}, AllowAtomicPublish: true})
	must(t, err)
	acks, abandoned := listen(t, nc, "$JS.EVENT.METRIC.CONSUMER.ACK.>"), listen(t, nc, advisories+"STREAM.BATCH_ABANDONED.>")
	for range 2 {
		_, err := js.Publish(ctx, "s", nil)
		must(t, err)
	}
	for _, frequency := range []string{"", "0%", "100"} {
		c, err := st.CreateConsumer(ctx, jetstream.ConsumerConfig{Durable: "c" + strings.TrimSuffix(frequency, "%"), AckPolicy: jetstream.AckExplicitPolicy, SampleFrequency: frequency})
		must(t, err)
		batch, err := c.Fetch(2, jetstream.FetchMaxWait(wait))
		must(t, err)
		for m := range batch.Messages() {
			time.Sleep(20 * time.Millisecond)
			must(t, m.DoubleAck(ctx))
		}
		must(t, batch.Error())
	}
	eventually(t, "both acknowledgements are told of", func() bool { acks.mu.Lock(); defer acks.mu.Unlock(); return len(acks.all) == 2 })
	for i, m := range acks.all {
		var e struct {
			Consumer    string
			ConsumerSeq uint64        `json:"consumer_seq"`
			StreamSeq   uint64        `json:"stream_seq"`
			Delay       time.Duration `json:"ack_time"`
			Deliveries  int
		}
		must(t, json.Unmarshal(m.Data, &e))
		n := uint64(i + 1)
		if m.Subject != "$JS.EVENT.METRIC.CONSUMER.ACK.S.c100" || e.Consumer != "c100" || e.ConsumerSeq != n || e.StreamSeq != n || e.Deliveries != 1 ||
			e.Delay < 10*time.Millisecond || e.Delay > wait {
			t.Errorf("%s: %s", m.Subject, m.Data)
		}
	}

	for _, number := range []string{"1", "3"} {
		m := nats.NewMsg("s")
		m.Header.Set("Nats-Batch-Id", "b")
		m.Header.Set("Nats-Batch-Sequence", number)
		_, err := nc.RequestMsg(m, wait)
		must(t, err)
	}
	eventually(t, "the batch is told of", func() bool { abandoned.mu.Lock(); defer abandoned.mu.Unlock(); return len(abandoned.all) == 1 })
	if data := string(abandoned.all[0].Data); !strings.Contains(data, `"batch":"b"`) || !strings.Contains(data, `"reason":"incomplete"`) {
		t.Error(data)
	}
}
