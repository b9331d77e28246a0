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
)

// keyBucket returns a bucket's stream configuration as JSON. more holds extra JSON fields and must end with a comma.
func keyBucket(name, more string) string {
	return fmt.Sprintf(`{%s"name":"KV_%s","subjects":["$KV.%[2]s.>"],"max_msgs_per_subject":5,"allow_direct":true,"allow_rollup_hdrs":true}`, more, name)
}

const audited = `"metadata":{"cleat.audit":"true"},`

// newestHeader returns the stored header of a key's latest entry.
func (s *server) newestHeader(bucket, key string) string {
	s.t.Helper()
	var r api.MsgGetResponse
	reply := s.ok("$JS.API.STREAM.MSG.GET.KV_"+bucket, fmt.Sprintf(`{"last_by_subj":"$KV.%s.%s"}`, bucket, key))
	if err := json.Unmarshal([]byte(reply.data), &r); err != nil {
		s.t.Fatal(err)
	}
	return string(r.Message.Header)
}

func (s *server) wantWriter(bucket, key string, want api.Writer) {
	s.t.Helper()
	h := s.newestHeader(bucket, key)
	if !strings.HasPrefix(h, "NATS/1.0\r\nCleat-Writer: "+want.Encode()+"\r\n") || strings.Contains(h, "forged") || !strings.HasSuffix(h, "\r\n\r\n") {
		s.t.Errorf("key %s has the header %q, want the writer %+v", key, h, want)
	}
}

func TestWriterCannotBeForged(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("plain", `"republish":{"src":"$KV.plain.again","dest":"$KV.b.republished"},`))
		s.create(`{"name":"O","subjects":["o.>"]}`)
		s.create(keyBucket("b", audited+`"allow_atomic":true,"allow_batched":true,"allow_msg_schedules":true,`))
		s.create(keyBucket("c", audited+`"sources":[{"name":"O","subject_transforms":[{"src":"o.>","dest":"$KV.c.>"}]}],`))
		err := s.opts.Broker.Share(map[string]broker.Sharing{
			"$G":    {Exports: []broker.Export{{Service: true, Subject: "$KV.b.>"}}},
			"OTHER": {Imports: []broker.Import{{Service: true, Account: "$G", Subject: "$KV.b.>"}}},
		})
		if err != nil {
			t.Fatal(err)
		}
		u, me := s.user("$G", nil, nil), api.Writer{Account: "$G", User: "u"}
		const forged = `Cleat-Writer: {"user":"forged"}`
		for i, header := range []string{
			"", block(forged), block(forged + "|" + forged), block(strings.ToLower(forged)), block("A: b| " + forged), block("A: b\r" + forged),
			block("A: b\n" + forged), block("Cleat-Writer : forged"), block(" forged"), block("A: b||" + forged), "NATS/1.0\r\n" + forged,
			forged + "\r\n\r\n", block("KV-Operation: PURGE|Nats-Rollup: sub|" + forged),
			block("Nats-Batch-Id: x|Nats-Batch-Sequence: 1|Nats-Batch-Commit: 1|" + forged),
		} {
			if code := u.code(t, fmt.Sprint("$KV.b.k", i), header, "v"); code != 0 {
				t.Fatalf("header %q: error %d", header, code)
			}
			s.wantWriter("b", fmt.Sprint("k", i), me)
		}

		u.send("$KV.b.fast", "me.b.10.fail.1.0.$FI", block(forged), "v")
		u.send("$KV.b.fast", "me.b.10.fail.2.2.$FI", block(forged), "v")
		s.wantWriter("b", "fast", me)

		s.user("OTHER", nil, nil).code(t, "$KV.b.imported", block(forged), "v")
		s.wantWriter("b", "imported", api.Writer{Account: "OTHER", User: "u"})

		u.code(t, "$KV.b.plan", block("Nats-Schedule: @every 1s|Nats-Schedule-Target: $KV.b.due|Nats-Schedule-Source: $KV.b.imported|"+forged), "")
		time.Sleep(2 * time.Second)
		s.wantWriter("b", "due", me)

		u.code(t, "o.copied", block(forged), "v")
		s.wantWriter("c", "copied", api.Writer{Connection: "O", Via: api.ViaSource})

		u.code(t, "$KV.plain.again", block(forged), "v")
		s.wantWriter("b", "republished", api.Writer{Account: "$G", Via: api.ViaServer})
		if h := s.newestHeader("plain", "again"); strings.Contains(h, "forged") {
			t.Errorf("a bucket that may be audited later stores %q", h)
		}

		leaf := &user{socket: new(socket)}
		leaf.Client = s.opts.Broker.NewLeafClient(2, leaf.socket, 1<<20)
		leaf.Bind(s.opts.Broker.Account("$G"), broker.Identity{User: "edge"}, broker.Traits{Name: "n\r\n1", Headers: true})
		defer leaf.Close()
		leaf.send("$KV.b.leaf", "", block(forged), "v")
		s.wantWriter("b", "leaf", api.Writer{Account: "$G", User: "edge", Connection: "n\r\n1", Via: api.ViaLeafNode})
	})
}

func TestWriterIsNotPartOfTheValueSize(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", audited+`"max_msg_size":8,`))
		s.create(`{"name":"KV_m","max_msg_size":8,"mirror":{"name":"KV_b"}}`)
		u := s.user("$G", nil, nil)
		for _, c := range []struct {
			header, value string
			want          *api.Error
		}{
			{"", "12345678", nil},
			{block("Cleat-Message: Cleat-Writer: is text here"), "12345678", nil},
			{"", "123456789", api.ErrMessageExceedsMaximum},
			{block("A: b"), "1", api.ErrMessageExceedsMaximum},
			{block("Cleat-Message: " + strings.Repeat("x", api.MessageBytesMax+1)), "", api.ErrMessageExceedsMaximum},
		} {
			if got := u.code(t, "$KV.b.k", c.header, c.value); got != codeOf(c.want) {
				t.Errorf("%.40q with %q: error %d, want %v", c.header, c.value, got, c.want)
			}
		}
		if h := s.newestHeader("b", "k"); !strings.Contains(h, "is text here") {
			t.Errorf("the message is missing in %q", h)
		}
		if n := s.info("KV_m").State.Msgs; n != 2 {
			t.Errorf("a mirror with the same limit has %d of 2 messages", n)
		}
	})
}

func TestAuditSurvivesAnUpdateThatOmitsIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", audited))
		u := s.user("$G", nil, nil)
		s.ok("$JS.API.STREAM.UPDATE.KV_b", keyBucket("b", ""))
		u.code(t, "$KV.b.k", "", "v")
		s.wantWriter("b", "k", api.Writer{Account: "$G", User: "u"})
		s.ok("$JS.API.STREAM.UPDATE.KV_b", keyBucket("b", `"metadata":{"cleat.audit":"false"},`))
		u.code(t, "$KV.b.k", "", "v")
		if s.newestHeader("b", "k") != "" {
			t.Error("a writer is stored after audit was turned off")
		}
		if u.code(t, "$JS.API.STREAM.UPDATE.KV_b", "", keyBucket("b", `"metadata":{"cleat.audit":"yes"},`)) == 0 {
			t.Error("an invalid setting is accepted")
		}
	})
}

func TestWriterIsNeitherHiddenNorClaimed(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := startServer(t, nil)
		s.create(keyBucket("b", audited))
		u := s.user("$G", nil, nil)
		if code := u.code(t, "$KV.b.k", block("a line without a colon"), "v"); code != api.ErrStoreFailed.ErrCode {
			t.Errorf("a malformed header: error %d", code)
		}
		u.Bind(u.Account(), broker.Identity{User: "director", Claimed: true}, u.Traits())
		u.code(t, "$KV.b.k", "", "v")
		s.wantWriter("b", "k", api.Writer{Account: "$G"})
	})
}
