package jetstream

import (
	"slices"
	"strings"
	"time"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/jetstream/delivery"
)

// A creation at the consumer limit is checked again after recheckAfter, and then after twice as long each time.
const (
	recheckAfter   = 100 * time.Millisecond
	resumeRechecks = 3
)

// consumerTier returns the replica count of the tier whose limits apply to a consumer. As in nats-server, that is the
// consumer's own count, which is one for a plain ephemeral consumer. If the account has no such tier, it is the stream's.
func consumerTier(tiers map[int]api.AccountLimits, stream *api.StreamConfig, cfg *api.ConsumerConfig) int {
	own := cfg.Replicas
	if own == 0 && cfg.Durable == "" && stream.Retention == api.LimitsRetention {
		own = 1
	}
	if _, ok := tiers[own]; ok && own > 0 && own < stream.Replicas {
		return own
	}
	return max(1, stream.Replicas)
}

func (c consumerCall) tierOf(cs *cluster.Stream, cfg *api.ConsumerConfig) int {
	return consumerTier(c.svc.tiers(cs.Account()), cs.Config(), cfg)
}

// consumersByTier counts, by tier, the consumers of a stream that run on this server.
func consumersByTier(tiers map[int]api.AccountLimits, stream *api.StreamConfig, set *delivery.Set) map[int]int {
	counts := make(map[int]int)
	for _, one := range set.List() {
		cfg := one.Config()
		counts[consumerTier(tiers, stream, &cfg)]++
	}
	return counts
}

// discountOtherTiers raises the call's consumer limit by the number of the stream's consumers in other tiers, because
// delivery.Set checks the limit against the consumers of all tiers. elsewhere is the number of consumers on other
// servers, which are all ephemeral.
func (c consumerCall) discountOtherTiers(cs *cluster.Stream, set *delivery.Set, cfg *api.ConsumerConfig, elsewhere int) {
	tiers := c.svc.tiers(cs.Account())
	tier := consumerTier(tiers, cs.Config(), cfg)
	if tiers[tier].MaxConsumers <= 0 {
		return
	}
	counts := consumersByTier(tiers, cs.Config(), set)
	counts[consumerTier(tiers, cs.Config(), &api.ConsumerConfig{})] += elsewhere
	c.limits.MaxConsumers = tiers[tier].MaxConsumers
	for other, n := range counts { // order: a sum
		if other != tier {
			c.limits.MaxConsumers += n
		}
	}
}

// atConsumerLimit refuses a creation, or calls recheck shortly if the count may be about to drop. A consumer that moves
// between servers is briefly counted twice. A client that replaces its watcher does not wait for the deletion of the old
// one, and may give up the watch if it is refused.
func (c consumerCall) atConsumerLimit(n delivery.Creation, rechecks int, recheck func()) {
	refuse := func() { c.refuse(api.ErrMaximumConsumers) }
	if c.svc.remote == nil || !(n.Resumes && rechecks < resumeRechecks || n.Elsewhere > 0 && rechecks == 0) {
		refuse()
		return
	}
	at := time.Now().Add(recheckAfter << rechecks)
	c.retry(at.Add(time.Second), refuse, func() bool {
		if time.Now().Before(at) {
			return false
		}
		c.later(recheck)
		return true
	})
}

// unlessConsumersExceed refuses a stream update if an existing consumer exceeds the consumer limits in cfg. Otherwise
// it calls fn.
func (c streamCall) unlessConsumersExceed(cfg *api.StreamConfig, fn func()) {
	cs, limits := c.svc.cluster.Stream(c.account.broker.Name(), cfg.Name), cfg.ConsumerLimits
	if cs == nil || limits == cs.Config().ConsumerLimits || limits.InactiveThreshold <= 0 && limits.MaxAckPending <= 0 {
		fn()
		return
	}
	consumerCall(c).consumersEverywhere(cs, false, func(infos []*api.ConsumerInfo, _ []string) {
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
		if m := cs.UsableMachine(); m != nil { // During a failover no server reports the replicated consumers.
			for _, e := range m.Consumers().List() {
				check(&e.Config)
			}
		}
		slices.Sort(names)
		if len(names) > 0 {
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

// inheritMaxAckPending gives a new pull consumer without acknowledgements the stream's max_ack_pending, as nats-server
// does. Push consumers without acknowledgements, which include all watchers, are exempt, because the setting would make
// them invalid.
func inheritMaxAckPending(cs *cluster.Stream, cfg *api.ConsumerConfig) {
	if cfg.AckPolicy != api.AckNone || cfg.DeliverSubject != "" || cfg.MaxAckPending != 0 {
		return
	}
	if m := cs.Machine(); m != nil {
		if e, ok := m.Consumers().Get(cfg.Name); ok && e.Config.MaxAckPending == 0 {
			return
		}
	}
	cfg.MaxAckPending = max(0, cs.Config().ConsumerLimits.MaxAckPending)
}
