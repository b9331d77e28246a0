package jetstream

import (
	"math"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

func accountRoutes() []route {
	return []route{{
		subject: "INFO", kind: "account_info_response", handle: (*call).accountInfo,
	}}
}

// accountInfo answers INFO with the account's usage and limits. Each server reports the bytes of the streams that it
// leads and the consumers that it delivers for. The server of the client adds up these parts.
func (c *call) accountInfo() {
	a := c.account
	if c.via != nil {
		if string(c.body) == usageChanged {
			c.svc.quotas.of(a.broker.Name()).Invalidate()
		}
		if m := c.svc.cluster.Meta(); m == nil {
			c.refuse(api.ErrUnavailable)
		} else {
			c.accountUses(a.usage(m, a.bytesLedHere))
		}
		return
	}
	c.readMeta(func(m *meta.Machine) {
		a.gatherFrom(c.svc.cluster.PeerIDs(), apiPrefix+"INFO", nil, func(parts []forward.Outcome) {
			total := a.usage(m, a.bytesLedHere)
			addUsage(total, parts)
			c.accountUses(total)
		})
	})
}

// addUsage adds the parts that other servers have reported.
func addUsage(total *api.AccountInfoResponse, parts []forward.Outcome) {
	add := func(t, part api.AccountTier) api.AccountTier {
		t.Memory += part.Memory
		t.Storage += part.Storage
		t.Consumers += part.Consumers
		return t
	}
	for _, o := range parts {
		var r api.AccountInfoResponse
		if api.DecodeLenient(o.Body, &r) != nil {
			continue
		}
		total.AccountTier = add(total.AccountTier, r.AccountTier)
		for name, t := range total.Tiers { // order: each is independent
			total.Tiers[name] = add(t, r.Tiers[name])
		}
	}
}

func (c *call) accountUses(r *api.AccountInfoResponse) {
	r.Header, r.Domain = c.header(), c.svc.opts.Domain
	r.API = api.APIStats{Level: c.svc.Level(), Total: c.account.total.Load(), Errors: c.account.errors.Load()}
	if r.Tiers == nil {
		r.Limits = c.limits
	}
	c.respond(r)
}

func (a *account) bytesLedHere(ms *meta.Stream) uint64 {
	if cs := a.svc.cluster.Stream(ms.Account, ms.Config.Name); cs != nil && cs.IsLeader() {
		if local := cs.Machine(); local != nil {
			return local.State().Bytes
		}
	}
	return 0
}

// usage sums up the account's streams, in total and by tier if it has tiers. size returns the bytes of one replica that
// this server reports. As in nats-server, they count once for each replica.
func (a *account) usage(m *meta.Machine, size func(*meta.Stream) uint64) *api.AccountInfoResponse {
	r := new(api.AccountInfoResponse)
	if tiers := a.svc.tiers(a.broker.Name()); tiers != nil {
		r.Tiers = make(map[string]api.AccountTier)
		for replicas, l := range tiers { // order: a copy
			r.Tiers[api.TierName(replicas)] = api.AccountTier{Limits: l}
		}
	}
	for _, ms := range m.Streams(a.broker.Name()) {
		bytes, consumers := size(ms)*uint64(max(1, ms.Config.Replicas)), 0
		if h := a.svc.of(a.svc.cluster.Stream(ms.Account, ms.Config.Name)); h != nil {
			consumers = h.consumers.Len()
		}
		r.AccountTier = withStream(r.AccountTier, &ms.Config, bytes, consumers)
		if name := api.TierName(ms.Config.Replicas); r.Tiers != nil {
			r.Tiers[name] = withStream(r.Tiers[name], &ms.Config, bytes, consumers)
		}
	}
	return r
}

func withStream(t api.AccountTier, cfg *api.StreamConfig, bytes uint64, consumers int) api.AccountTier {
	t.Streams++
	t.Consumers += consumers
	used, reserved := &t.Storage, &t.ReservedStorage
	if cfg.Storage == api.MemoryStorage {
		used, reserved = &t.Memory, &t.ReservedMemory
	}
	*used += bytes
	*reserved = min(*reserved+uint64(max(0, cfg.MaxBytes)), math.MaxInt64)
	return t
}
