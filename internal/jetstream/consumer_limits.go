package jetstream

import (
	"slices"
	"strings"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
)

// unlessConsumersExceed refuses a stream update if an existing consumer exceeds the consumer limits in cfg. Otherwise
// it calls fn.
func (c streamCall) unlessConsumersExceed(cfg *api.StreamConfig, fn func()) {
	cs, limits := c.svc.cluster.Stream(c.account.broker.Name(), cfg.Name), cfg.ConsumerLimits
	if cs == nil || limits == cs.Config().ConsumerLimits || limits.InactiveThreshold <= 0 && limits.MaxAckPending <= 0 {
		fn()
		return
	}
	consumerCall(c).consumersEverywhere(cs, func(infos []*api.ConsumerInfo, _ []string) {
		var names []string
		check := func(one *api.ConsumerConfig) {
			if limits.InactiveThreshold > 0 && one.InactiveThreshold > limits.InactiveThreshold ||
				limits.MaxAckPending > 0 && one.MaxAckPending > limits.MaxAckPending {
				names = append(names, one.Name)
			}
		}
		for _, info := range infos {
			if !info.Config.Direct { // A mirror replaces its consumer by itself.
				check(&info.Config)
			}
		}
		if m := cs.Machine(); m != nil { // During a failover no server reports the replicated consumers.
			for _, e := range m.Consumers().List() {
				check(&e.Config)
			}
		}
		if slices.Sort(names); len(names) > 0 {
			c.refuse(api.ErrStreamUpdate.With("change to limits violates consumers: " + strings.Join(slices.Compact(names), ", ")))
			return
		}
		fn()
	})
}

// inheritMaxBatch sets max_batch to the server's limit for a pull consumer that specifies none. An existing consumer
// without max_batch is left unchanged, so that repeating its create request stays idempotent.
func (c consumerCall) inheritMaxBatch(cs *cluster.Stream, q *api.ConsumerCreateRequest) *api.Error {
	cfg, limit := &q.Config, c.svc.opts.Limits.MaxRequestBatch
	if limit <= 0 || cfg.DeliverSubject != "" || cfg.MaxRequestBatch > 0 {
		return nil
	}
	if q.Pedantic {
		return api.ErrPedantic.With("max_request_batch must be set if it's JetStream limits are set")
	}
	if m := cs.Machine(); m != nil {
		if e, ok := m.Consumers().Get(cfg.Name); ok && e.Config.MaxRequestBatch == 0 {
			return nil
		}
	}
	cfg.MaxRequestBatch = limit
	return nil
}
