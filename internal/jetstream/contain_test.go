package jetstream

import (
	"log/slog"
	"strings"
	"testing"
	"testing/synctest"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/stream"
)

func startLoggedServer(t *testing.T) (*server, *text) {
	log := &text{}
	return startServer(t, func(o *Options) { o.Logger = slog.New(slog.NewTextHandler(log, nil)) }), log
}

// A handler runs on the publisher's goroutine, on workers and on the shard. A panic in any of them fails one request.
func TestPanicFailsOneRequest(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, log := startLoggedServer(t)
		s.create(`{"name":"S"}`)
		a, cs := s.service.accountOf("$G"), s.cluster.Stream("$G", "S")
		for name, handle := range map[string]func(*call){
			"publisher": func(*call) { panic("in publisher") },
			"worker":    func(c *call) { c.readMeta(func(*meta.Machine) { panic("in worker") }) },
			"reader":    func(c *call) { c.read(cs, func(*stream.Stream) { panic("in reader") }) },
			"shard": func(c *call) {
				c.propose(cs, stream.AppendPublish(nil, "S", nil, nil), func(*stream.Result) { panic("in shard") })
			},
		} {
			r := &route{subject: name, kind: "test", handle: handle}
			s.account.Subscribe(apiPrefix+name, "", func(m *broker.Msg) { a.dispatch(r, m) })
			if m := s.request(apiPrefix+name, "", ""); !strings.Contains(m.data, `"err_code":10051`) {
				t.Errorf("%s: %s", name, m)
			}
			if !strings.Contains(log.String(), `error="in `+name) {
				t.Errorf("%s is not logged:\n%s", name, log)
			}
			s.ok("S", "v")
			s.info("S")
		}
	})
}

func TestPanicStopsOneCopier(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, log := startLoggedServer(t)
		s.create(`{"name":"O"}`)
		s.create(`{"name":"BAD","mirror":{"name":"O"}}`)
		s.create(`{"name":"GOOD","mirror":{"name":"O"}}`)
		full := quota.NewAccount(func() { panic("poisoned") }) // It is called for a refused proposal.
		full.SetLimits(quota.Tiers{quota.AnyReplicas: {}})
		s.cluster.Stream("$G", "BAD").SetQuota(full)
		s.ok("O", "v")
		s.await("BAD", func(i *api.StreamInfo) bool {
			return i.Mirror.Error != nil && strings.Contains(i.Mirror.Error.Description, "internal error")
		})
		s.ok("O", "v")
		s.await("GOOD", hasMsgs(2))
		if n := strings.Count(log.String(), "error=poisoned"); n != 1 {
			t.Errorf("logged %d times:\n%s", n, log)
		}
		s.ok(apiPrefix+"STREAM.DELETE.BAD", "")
	})
}
