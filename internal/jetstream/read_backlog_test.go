package jetstream

import (
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/cleatkv/cleat/internal/storage"
	"github.com/cleatkv/cleat/internal/stream"
)

// slowApply makes each change of a stream take a while.
type slowApply struct{}

func (slowApply) Changed(storage.Reader, []stream.Event) { time.Sleep(100 * time.Millisecond) }
func (slowApply) Replaced(storage.Reader)                {}

func TestReadsSkipExpiryBacklog(t *testing.T) {
	t.Parallel()
	s := startServer(t, nil)
	const settings = `"name":"KV_b","subjects":["$KV.b.>"],"max_msgs_per_subject":1,"allow_direct":true,"allow_msg_ttl":true,` +
		`"duplicate_window":100000000,"metadata":{"cleat.storage":"rocksdb"}`
	s.create("{" + settings + "}")
	for i := range 15_000 {
		s.account.Publish(nil, fmt.Sprint("$KV.b.old.", i), "", nil, nil)
		if i%3000 == 2999 {
			s.request("$KV.b.k.expired", "", "secret")
		}
	}
	s.request("$KV.b.k.live", "Nats-TTL: never", "")
	m := s.cluster.Stream("$G", "KV_b").Machine()
	if err := m.Observe(slowApply{}, nil, nil); err != nil {
		t.Fatal(err)
	}
	defer m.Unobserve(slowApply{})
	time.Sleep(100 * time.Millisecond)
	s.request("$JS.API.STREAM.UPDATE.KV_b", "", "{"+settings+`,"max_age":100000000}`)
	for i, c := range []struct{ subject, body, want string }{
		{"STREAM.INFO.KV_b", "", `"max_age":100000000`},
		{"STREAM.MSG.GET.KV_b", `{"last_by_subj":"$KV.b.k.expired"}`, `"err_code":10037`},
		{"DIRECT.GET.KV_b", `{"seq":15005}`, "404"},
		{"STREAM.INFO.KV_b", `{"subjects_filter":"$KV.b.k.>"}`, `"subjects":{"$KV.b.k.live":1}`},
		{"DIRECT.GET.KV_b", `{"multi_last":["$KV.b.k.expired"]}`, "404"},
		{"CLEAT.RANGE.KV_b.$KV.b.k.>", "", `"keys":[{"key":"k.live"`},
		{"CONSUMER.CREATE.KV_b", `{"stream_name":"KV_b","config":{"filter_subject":"$KV.b.k.>","ack_policy":"none"}}`, `"num_pending":1,`},
	} {
		if reply := s.request("$JS.API."+c.subject, "", c.body); !strings.Contains(reply.header+reply.data, c.want) {
			t.Errorf("%s: got %v, want %s", c.subject, reply, c.want)
		}
		if m.State().Msgs == 1 {
			t.Fatalf("request %d waited for the whole backlog", i)
		}
	}
}
