package jetstream

import (
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/broker"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
	"github.com/cleatkv/cleat/internal/stream"
)

// poisonedPart panics whenever it is notified.
type poisonedPart struct{}

func (poisonedPart) Updated()       { panic("in Updated") }
func (poisonedPart) LeaderChanged() { panic("in LeaderChanged") }
func (poisonedPart) Applied()       { panic("in Applied") }
func (poisonedPart) Stop()          { panic("in Stop") }

// Each of these runs on a goroutine that other accounts depend on.
func TestPanicOnSharedGoroutine(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, log := startLoggedServer(t)
		s.opts.Broker.Logger = s.service.log
		s.create(`{"name":"GOOD"}`)
		s.create(`{"name":"FULL"}`)
		cfg, _ := api.StreamConfig{Name: "NEW"}.Normalize(false)
		for _, c := range []struct {
			value string
			cause func()
		}{
			{"in admission", func() {
				full := quota.NewAccount(func() { panic("in admission") }) // It is called for a refused proposal.
				full.SetLimits(quota.Tiers{quota.AnyReplicas: {}})
				s.cluster.Stream("$G", "FULL").SetQuota(full)
				if m := s.request("FULL", "", "v"); !strings.Contains(m.data, `"err_code":10051`) {
					t.Errorf("the publisher got %s", m)
				}
			}},
			{"in subscription", func() {
				s.account.Subscribe("internal", "", func(*broker.Msg) { panic("in subscription") })
				s.publish("internal", "", "")
			}},
			{"in waiter", func() {
				s.cluster.Stream("$G", "GOOD").Propose(stream.AppendPublish(nil, "GOOD", nil, nil), cluster.WaiterFunc(func(any, error) { panic("in waiter") }))
			}},
			{"in meta read", func() { s.cluster.ReadMeta(func(error) { panic("in meta read") }) }},
			{"in creation", func() {
				s.cluster.CreateStream("$G", &cfg, meta.Limits{}, func(*cluster.Stream, bool, error) { panic("in creation") })
			}},
			{"in refusal", func() { s.cluster.DeleteStream("$G", "MISSING", func(*meta.Stream, error) { panic("in refusal") }) }},
			{"in job", func() { s.service.tenants.Get("$G").Scans.Do(0, func(*broker.Batch) { panic("in job") }) }},
			{"in Stop", func() {
				s.service.makers = append(s.service.makers, func(*hosted) part { return poisonedPart{} })
				s.create(`{"name":"BAD"}`)
				s.ok("BAD", "v")
				s.ok(apiPrefix+"STREAM.DELETE.BAD", "")
			}},
		} {
			c.cause()
			time.Sleep(time.Second)
			if !strings.Contains(log.String(), `error="`+c.value) {
				t.Errorf("the panic %s is not logged:\n%s", c.value, log)
			}
			s.ok("GOOD", "v")
		}
	})
}
