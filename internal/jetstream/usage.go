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

	// Unreplicated has the sizes of the streams that exist only on that server, by group. Earlier versions omit it.
	Unreplicated map[uint64]uint64 `json:"cleat_unreplicated,omitempty"`

	// Auxiliary is the auxiliary state of the streams that the server leads. Earlier versions omit it.
	Auxiliary auxiliaryUsage `json:"cleat_auxiliary,omitzero"`

	// Deliveries is the size of the unacknowledged deliveries of the server's consumers. Earlier versions omit it.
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

// unreplicatedHere returns the sizes, by group, of the account's streams whose only replica is on this server.
func (a *account) unreplicatedHere(m *meta.Machine) map[uint64]uint64 {
	sizes := make(map[uint64]uint64)
	for _, ms := range m.Streams(a.broker.Name()) {
		if len(ms.Replicas) != 1 {
			continue
		}
		if bytes := a.bytesLedHere(ms); bytes > 0 {
			sizes[ms.Group] = bytes
		}
	}
	return sizes
}

func (a *account) bytesLedHere(ms *meta.Stream) uint64 {
	if cs := a.svc.cluster.Stream(ms.Account, ms.Config.Name); cs != nil && cs.IsLeader() {
		if local := cs.Machine(); local != nil {
			return local.StoredBytes()
		}
	}
	return 0
}

// usage sums up the account's streams, in total and by tier if it has tiers. size returns the bytes of one replica that
// this server reports. As in nats-server, they count once for each replica.
func (a *account) usage(m *meta.Machine, size func(*meta.Stream) uint64) *api.AccountInfoResponse {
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
		bytes, consumers := size(ms)*uint64(max(1, ms.Config.Replicas)), 0
		h := a.svc.of(a.svc.cluster.Stream(ms.Account, ms.Config.Name))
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

// deliveriesHere returns the size of the account's unacknowledged deliveries on this server. It includes a stream's
// replicated consumers only if counts returns true, so that one replica reports them.
func (a *account) deliveriesHere(m *meta.Machine, counts func(*cluster.Stream) bool) (u auxiliaryUsage) {
	for _, ms := range m.Streams(a.broker.Name()) {
		cs := a.svc.cluster.Stream(ms.Account, ms.Config.Name)
		if h := a.svc.of(cs); h != nil {
			replicated, n := h.consumers.Tracked()
			if replicated > 0 && counts(cs) {
				n += replicated
			}
			u.add(ms.Config.Storage, n*quota.DeliveryBytes)
		}
	}
	return u
}

// auxiliaryLedHere returns the auxiliary state of the account's streams that this server leads.
func (a *account) auxiliaryLedHere(m *meta.Machine) (u auxiliaryUsage) {
	for _, ms := range m.Streams(a.broker.Name()) {
		if cs := a.svc.cluster.Stream(ms.Account, ms.Config.Name); cs != nil && cs.IsLeader() {
			if local := cs.Machine(); local != nil {
				u.add(ms.Config.Storage, local.AuxiliaryBytes())
			}
		}
	}
	return u
}
