package kvclient

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"
	"github.com/nats-io/nats.go/jetstream"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cli"
	"github.com/cleatkv/cleat/internal/header"
	"github.com/cleatkv/cleat/internal/natskv"
)

func TestConditionsNeedNoEditOrMarker(t *testing.T) {
	b := connectEmbedded(t)
	_, err := b.JS.CreateKeyValue(b.ctx, jetstream.KeyValueConfig{Bucket: "B"})
	b.check(err)
	for _, line := range []string{"create a 1", "!create a 2", "!check a absent;put b 1", "del a", "create a 3", "!check a 1", "check c absent;update a 3 4"} {
		text, fails := strings.CutPrefix(line, "!")
		steps, err := ParseTransaction([]byte(strings.ReplaceAll(text, ";", "\n")))
		b.check(err)
		if _, err = b.Transact(b.ctx, "B", steps); fails && !natskv.WrongRevision(err) || !fails && err != nil {
			t.Errorf("%s: %v", line, err)
		}
	}
	now, err := natskv.Open(b.ctx, b.JS, "B")
	b.check(err)
	if now.Info.State.LastSeq != 4 || now.Info.Config.AllowAtomicPublish {
		t.Errorf("%+v", now.Info)
	}
}

func TestMalformedChecksAbortTheBatch(t *testing.T) {
	b := startRetained(t, "memory")
	send := func(sequence string, h nats.Header, data string) error {
		h.Set(header.BatchID, "id")
		h.Set(header.BatchSequence, sequence)
		m := &nats.Msg{Subject: "$KV.B.k", Header: h, Data: []byte(data)}
		if sequence != "3" {
			return b.Conn.PublishMsg(m)
		}
		_, err := b.JS.PublishMsg(b.ctx, m)
		return err
	}
	for _, c := range [][3]string{{"k", "absent"}, {"$KV.C.k", "absent"}, {"$KV.B.*", "0"}, {"$KV.B.k", ""}, {"$KV.B.k", "-1"}, {"$KV.B.k", "0", "value"}} {
		b.check(send("1", nats.Header{}, "v"))
		b.check(send("2", nats.Header{header.ExpectedStream: {api.CheckOnly}, header.ExpectedSubject: {c[0]}, header.ExpectedSubjectSeq: {c[1]}}, c[2]))
		if err := send("3", nats.Header{header.BatchCommit: {"1"}}, "v"); !refusedWith(err, api.ErrConditionInvalid) {
			t.Errorf("%q: %v", c, err)
		}
	}
	if keys := b.current(); len(keys) > 0 {
		t.Errorf("stored %v", keys)
	}
}

func TestConcurrentEditsAllTakeEffect(t *testing.T) {
	const editors = 8
	b, results := startRetained(t, "memory"), make(chan error)
	for range editors {
		go func() {
			results <- b.API().EditBucket(b.ctx, "B", func(info *jetstream.StreamInfo) (jetstream.StreamConfig, error) {
				info.Config.Description += nats.NewInbox() + " "
				return info.Config, nil
			})
		}()
	}
	for range editors {
		b.check(<-results)
	}
	now, err := natskv.Open(b.ctx, b.JS, "B")
	b.check(err)
	if n := len(strings.Fields(now.Info.Config.Description)); n != editors {
		t.Errorf("%d of %d edits took effect", n, editors)
	}
}

func TestPutWarnsOfAnotherLease(t *testing.T) {
	b := startRetained(t, "memory")
	grant := func() string {
		lease, err := b.API().GrantLease(b.ctx, "B", time.Hour)
		b.check(err)
		return lease.ID
	}
	first, second := grant(), grant()
	for _, c := range []struct{ lease, want string }{{first, ""}, {first, ""}, {second, "moved from lease " + first}, {"", "--lease " + second}, {"", ""}} {
		var got string
		b.Lease, b.Warn = c.lease, func(text string) { got += text }
		w, err := b.Writable(b.ctx, "B")
		b.check(err)
		_, err = w.Put(b.ctx, "k", nil)
		b.check(err)
		if !strings.Contains(got, c.want) || (got == "") != (c.want == "") {
			t.Errorf("lease %q: the warning is %q, want %q", c.lease, got, c.want)
		}
	}
}

func TestWriteOnlyUsers(t *testing.T) {
	b := startRetained(t, "memory", embedded.WithConfig(`no_auth_user: admin
	authorization { users: [
		{ user: admin, password: pw }
		{ user: granted, password: pw, kv: [{ bucket: B, allow: [write] }, { bucket: B, keys: [open], allow: [read] }] }
		{ user: listed, password: pw, permissions: { publish: ["$KV.B.>", "$JS.API.STREAM.INFO.KV_B", "$JS.API.DIRECT.GET.KV_B.$KV.B.open"] } }
	] }`))
	lease, err := b.API().GrantLease(b.ctx, "B", time.Hour)
	b.check(err)
	b.Lease = lease.ID
	put := func(c Client, key string) uint64 {
		w, err := c.Writable(b.ctx, "B")
		b.check(err)
		revision, err := w.Put(b.ctx, key, nil)
		b.check(err)
		return revision
	}
	for _, user := range []string{"granted", "listed"} {
		nc, err := nats.Connect(b.server.URL(), nats.UserInfo(user, "pw"), nats.ErrorHandler(func(*nats.Conn, *nats.Subscription, error) {}))
		b.check(err)
		t.Cleanup(nc.Close)
		js, err := jetstream.New(nc, jetstream.WithDefaultTimeout(time.Minute))
		b.check(err)
		warned := false
		c := Client{Session: &cli.Session{Conn: &cli.Conn{Conn: nc}, JS: js, Timeout: time.Minute}, Warn: func(string) { warned = true }}
		revision := put(c, "secret")
		if n := nc.Stats().OutMsgs; n != 2 || nc.LastError() != nil {
			t.Errorf("%s: a put took %d requests; last error: %v", user, n, nc.LastError())
		}
		put(b.Client, "open")
		put(c, "open")
		if !warned {
			t.Errorf("%s: no warning for a readable key", user)
		}
		for _, writes := range []string{"", "put other 1"} {
			for _, expected := range []uint64{revision, revision + 1} {
				steps, err := ParseTransaction(fmt.Appendf(nil, "check secret %d\n%s", expected, writes))
				b.check(err)
				if _, err = c.Transact(b.ctx, "B", steps); expected == revision && err != nil || expected != revision && !natskv.WrongRevision(err) {
					t.Errorf("%s: check for revision %d at %d with %q: %v", user, expected, revision, writes, err)
				}
			}
		}
	}
}
