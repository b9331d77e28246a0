package jetstream

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
)

// nats-py declares a bucket with per-key TTLs, and without the marker TTL.
func TestCreateInheritsMarkerTTLAndUpdateRemovesIt(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const bucket = `{"name":"KV_b","subjects":["$KV.b.>"],"allow_rollup_hdrs":true,"allow_msg_ttl":true`
		s := startServer(t, nil)
		u := s.user("$G", nil, []string{"unrelated"})
		for _, step := range []struct {
			verb, field string
			code        uint16
			want        time.Duration
		}{
			{"CREATE", "", 0, 0},
			{"UPDATE", `,"subject_delete_marker_ttl":1000000000`, 0, time.Second},
			{"CREATE", "", 0, time.Second},
			{"CREATE", `,"subject_delete_marker_ttl":2000000000`, api.ErrStreamNameExists.ErrCode, time.Second},
			{"UPDATE", "", 0, 0},
		} {
			code := u.code(t, api.Prefix+"STREAM."+step.verb+".KV_b", "", bucket+step.field+"}")
			if got := s.service.cluster.Stream("$G", "KV_b").Config().SubjectDeleteMarkerTTL; code != step.code || got != step.want {
				t.Fatalf("%+v: error %d, marker TTL %s", step, code, got)
			}
		}
	})
}
