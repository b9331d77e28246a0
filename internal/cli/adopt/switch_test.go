package adopt

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/nats-io/nats.go"

	"github.com/cleatkv/cleat/embedded"
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/test/wait"
)

// bucketMove is the migration of the bucket b from a nats-server to cleat.
type bucketMove struct {
	*Move
	t      *testing.T
	config map[string]any
}

func newBucketMove(t *testing.T, config map[string]any) *bucketMove {
	m := &bucketMove{t: t, config: config}
	server, err := embedded.Start()
	m.ok(err)
	t.Cleanup(func() { server.Close() })
	m.Move = &Move{Name: "KV_b", Origin: "old", From: sideWith(t, replayWindow), To: connectSide(t, server.URL())}
	config["name"], config["subjects"], config["allow_direct"] = m.Name, []string{"$KV.b.>"}, true
	m.ok(m.From.request(t.Context(), "STREAM.CREATE.KV_b", config, nil))
	return m
}

func (m *bucketMove) ok(err error) {
	m.t.Helper()
	if err != nil {
		m.t.Fatal(err)
	}
}

func (m *bucketMove) request(s *Side, subject, data string, h nats.Header) *nats.Msg {
	reply, err := s.Conn.RequestMsg(&nats.Msg{Subject: subject, Header: h, Data: []byte(data)}, s.Timeout)
	m.ok(err)
	return reply
}

func (m *bucketMove) get(key string) *nats.Msg {
	return m.request(m.To, "$JS.API.DIRECT.GET.KV_b.$KV.b."+key, "", nats.Header{api.HeaderExpiry: {"1"}})
}

func (m *bucketMove) follow() *Status {
	s, _, err := m.Follow(m.t.Context())
	m.ok(err)
	return s
}

func (m *bucketMove) complete() *Result {
	m.t.Helper()
	p, err := m.prepare(m.t.Context())
	m.ok(err)
	r, err := m.switchOver(m.t.Context(), p)
	m.ok(err)
	return r
}

func TestFullBucketKeepsItsKeys(t *testing.T) {
	const limit = 1000
	for _, c := range []struct{ storage, discard, warning string }{
		{"file", "new", ""}, {"file", "old", ""}, {"memory", "new", "refuses writes"}, {"memory", "old", "raised"},
	} {
		t.Run(c.storage+" "+c.discard, func(t *testing.T) {
			m := newBucketMove(t, map[string]any{"storage": c.storage, "discard": c.discard, "max_bytes": limit, "max_msgs_per_subject": 1})
			m.follow() // The first copy fits.
			for i := range 60 {
				m.request(m.From, fmt.Sprint("$KV.b.", i), "v", nil)
			}
			for _, said := range []string{strings.Join(m.follow().Notes(), ""), m.complete().Warning} {
				if (said == "") != (c.warning == "") || !strings.Contains(said, c.warning) {
					t.Errorf("warning %q, want %q", said, c.warning)
				}
			}
			s, want := m.follow(), uint64(limit)
			if c.warning == "raised" {
				want = s.New.Bytes
			}
			if got := s.new.Config.maxBytes(); s.New.Msgs != s.Old.Msgs || got != want {
				t.Errorf("%d keys with a limit of %d, want %d and %d", s.New.Msgs, got, s.Old.Msgs, want)
			}
		})
	}
}

func TestValueLargerThanTheFirstCopysLimit(t *testing.T) {
	large := strings.Repeat("v", 2000)
	for _, keys := range []string{"large", "large b", "a large", "a large b"} {
		t.Run(keys, func(t *testing.T) {
			m := newBucketMove(t, map[string]any{"discard": "old", "max_bytes": 1000, "max_msgs_per_subject": 1})
			m.follow()
			m.config["max_bytes"] = -1
			m.ok(m.From.request(t.Context(), "STREAM.UPDATE.KV_b", m.config, nil))
			values := map[string]string{"a": "1", "large": large, "b": "2"}
			for key := range strings.FieldsSeq(keys) {
				m.request(m.From, "$KV.b."+key, values[key], nil)
			}
			m.follow()
			m.complete()
			for key := range strings.FieldsSeq(keys) {
				if got := string(m.get(key).Data); got != values[key] {
					t.Errorf("%s has %d bytes, want %d", key, len(got), len(values[key]))
				}
			}
		})
	}
}

func TestDeadlinesSurviveEditsAfterTheFirstCopy(t *testing.T) {
	m := newBucketMove(t, map[string]any{"max_msgs_per_subject": 5, "allow_rollup_hdrs": true})
	edit := func(setting string, value any) {
		m.config[setting] = value
		m.ok(m.From.request(t.Context(), "STREAM.UPDATE.KV_b", m.config, nil))
	}
	m.follow()
	edit("allow_msg_ttl", true)
	m.request(m.From, "$KV.b.k", "v", nats.Header{"Nats-TTL": {"1h"}})
	edit("subject_delete_marker_ttl", 5*time.Hour) // It raises only the TTLs of later writes.
	m.complete()
	h := m.get("k").Header
	if left := api.ParseRemaining(h.Get(api.HeaderExpiry), h.Get(api.HeaderRemaining)); left.Time.Round(time.Hour) != time.Hour {
		t.Errorf("the key has %v left, want an hour", left)
	}
}

// On nats-server, the end of a revision's TTL uncovers the previous value. In cleat it ends the key.
func TestCopiedRevisionsKeepTheirOriginsRule(t *testing.T) {
	m := newBucketMove(t, map[string]any{"max_msgs_per_subject": 5, "allow_msg_ttl": true})
	m.request(m.From, "$KV.b.copied", "old", nil)
	m.request(m.From, "$KV.b.later", "old", nil)
	m.request(m.From, "$KV.b.copied", "new", nats.Header{"Nats-TTL": {"2s"}})
	m.complete()
	m.request(m.To, "$KV.b.later", "new", nats.Header{"Nats-TTL": {"2s"}})
	wait.True(t, "the TTLs to end", func() bool { return string(m.get("later").Data) != "new" })
	if copied, later := string(m.get("copied").Data), string(m.get("later").Data); copied != "old" || later != "" {
		t.Errorf("the copied key is %q and the later one %q, want the old value and none", copied, later)
	}
}
