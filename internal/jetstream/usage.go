package jetstream

import (
	"math"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/quota"
)

// usagePart is a server's reply to another server's INFO request.
type usagePart struct {
	*api.AccountInfoResponse

	// Unreplicated has the sizes of the streams that exist only on that server, by group.
	Unreplicated map[uint64]uint64 `json:"cleat_unreplicated,omitempty"`

	// Auxiliary is the auxiliary state of the streams that the server leads.
	Auxiliary auxiliaryUsage `json:"cleat_auxiliary,omitzero"`

	// Deliveries is the size of the unacknowledged deliveries of the server's consumers.
	Deliveries auxiliaryUsage `json:"cleat_deliveries,omitzero"`
}

// add adds the parts that other servers have reported, and returns their unreplicated streams by server.
func (u *usagePart) add(parts []forward.Outcome) map[uint64]map[uint64]uint64 {
	unreplicated := make(map[uint64]map[uint64]uint64, len(parts))
	for _, o := range parts {
		part := usagePart{AccountInfoResponse: new(api.AccountInfoResponse)}
		if api.DecodeLenient(o.Body, &part) == nil {
			addPart(u.AccountInfoResponse, part.AccountInfoResponse)
			u.Auxiliary, u.Deliveries = u.Auxiliary.plus(part.Auxiliary), u.Deliveries.plus(part.Deliveries)
			unreplicated[o.From] = part.Unreplicated
		}
	}
	return unreplicated
}

func addPart(total, part *api.AccountInfoResponse) {
	add := func(t, part api.AccountTier) api.AccountTier {
		t.Memory += part.Memory
		t.Storage += part.Storage
		t.Consumers += part.Consumers
		return t
	}
	total.AccountTier = add(total.AccountTier, part.AccountTier)
	for name, t := range total.Tiers { // order: each is independent
		total.Tiers[name] = add(t, part.Tiers[name])
	}
}

// usageHere returns this server's part of the account's usage, in one pass over its streams. The details that only a
// quota needs are included if limited is set.
func (a *account) usageHere(m *meta.Machine, limited bool) usagePart {
	part := usagePart{Unreplicated: make(map[uint64]uint64)}
	part.AccountInfoResponse = a.usage(m, func(ms *meta.Stream, cs *cluster.Stream) uint64 {
		leads := cs != nil && cs.IsLeader()
		if limited {
			part.Deliveries.add(ms.Config.Storage, a.deliveryBytes(cs, leads))
		}
		if !leads {
			return 0
		}
		local := cs.Machine()
		if local == nil {
			return 0
		}
		bytes := local.StoredBytes()
		if limited {
			part.Auxiliary.add(ms.Config.Storage, local.AuxiliaryBytes())
			if len(ms.Replicas) == 1 && bytes > 0 {
				part.Unreplicated[ms.Group] = bytes
			}
		}
		return bytes
	})
	return part
}

// usage sums up the account's streams, in total and by tier if it has tiers. size returns the bytes of one replica that
// this server reports. As in nats-server, they count once for each replica.
func (a *account) usage(m *meta.Machine, size func(*meta.Stream, *cluster.Stream) uint64) *api.AccountInfoResponse {
	r := new(api.AccountInfoResponse)
	tiers := a.svc.tiers(a.broker.Name())
	if tiers != nil {
		r.Tiers = make(map[string]api.AccountTier)
		for replicas, l := range tiers { // order: a copy
			r.Tiers[api.TierName(replicas)] = api.AccountTier{Limits: l}
		}
	} else if adopted := a.svc.enablement.adopted(a.broker.Name()); adopted != nil {
		if _, untiered := adopted[quota.AnyReplicas]; !untiered {
			r.Tiers = make(map[string]api.AccountTier)
			for replicas := range adopted { // order: a set
				r.Tiers[api.TierName(replicas)] = api.AccountTier{}
			}
		}
	}
	for _, ms := range m.Streams(a.broker.Name()) {
		cs := a.svc.cluster.Stream(ms.Account, ms.Config.Name) // nil until this server has opened it
		bytes, consumers := size(ms, cs)*uint64(max(1, ms.Config.Replicas)), 0
		h := a.svc.of(cs)
		if h != nil {
			consumers = h.consumers.Len()
		}
		r.AccountTier = withStream(r.AccountTier, &ms.Config, bytes, consumers)
		if consumers > 0 && len(tiers) > 1 && ms.Config.Replicas > 1 {
			for replicas, n := range consumersByTier(tiers, &ms.Config, h.consumers) { // order: sums
				t := r.Tiers[api.TierName(replicas)]
				t.Consumers += n
				r.Tiers[api.TierName(replicas)] = t
			}
			consumers = 0
		}
		if r.Tiers != nil {
			name := api.TierName(ms.Config.Replicas)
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

// auxiliaryUsage is the size of an account's auxiliary state; see stream.Stream.AuxiliaryBytes. Only servers exchange it, so the
// usage that clients see stays comparable with nats-server's.
type auxiliaryUsage struct {
	Memory int64 `json:"memory,omitempty"`
	File   int64 `json:"file,omitempty"`
}

func (u auxiliaryUsage) plus(o auxiliaryUsage) auxiliaryUsage {
	return auxiliaryUsage{u.Memory + o.Memory, u.File + o.File}
}

func (u *auxiliaryUsage) add(storage api.StorageKind, bytes int64) {
	if storage == api.MemoryStorage {
		u.Memory += bytes
	} else {
		u.File += bytes
	}
}

// deliveryBytes returns the size of a stream's unacknowledged deliveries on this server. It includes the replicated
// consumers only if withReplicated is set, so that one replica reports them.
func (a *account) deliveryBytes(cs *cluster.Stream, withReplicated bool) int64 {
	h := a.svc.of(cs)
	if h == nil {
		return 0
	}
	replicated, n := h.consumers.Tracked()
	if withReplicated {
		n += replicated
	}
	return n * quota.DeliveryBytes
}
