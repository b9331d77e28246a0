package cluster

import (
	"errors"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// reserve prepares the storage limits to include in a command that creates or updates a stream, and returns the servers
// that have no space for the stream. The meta group checks the limits when it applies the command.
func (c *Cluster) reserve(account string, cfg *api.StreamConfig, l meta.Limits, d Demand) (_ meta.Limits, full fullServers, refused *api.Error) {
	m, r := c.Meta(), l.Reserve
	l.Filtered = len(cfg.Origins()) > 0
	if m == nil || r == nil {
		l.Reserve = nil
		return l, nil, nil
	}
	if refused = m.CheckCost(account, cfg, l.Filtered); refused != nil {
		return l, nil, refused
	}
	own, final := *r, *cfg
	own.Servers, final.MaxBytes = c.otherLimits(m, cfg.Storage, r.Server), max(cfg.MaxBytes, d.MaxBytes)
	full = m.FullServers(account, &final, &own)
	if c.Understands(meta.FormatReplicas) {
		r = &own
	} else { // The meta group applies this server's limit to all.
		maps.Copy(full, m.FullServers(account, cfg, r))
	}
	return meta.Limits{StreamStore: l.StreamStore, StreamMemory: l.StreamMemory, BytesNeeded: l.BytesNeeded, Filtered: l.Filtered, Reserve: r}, full, nil
}

// otherLimits returns the storage limits of the servers that are known to have another one than local.
func (c *Cluster) otherLimits(m *meta.Machine, storage api.StorageKind, local int64) map[uint64]int64 {
	other := make(map[uint64]int64)
	for _, s := range m.Servers() {
		if limits, known := c.capacity.limitsOf(s.ID); known && s.ID != c.ServerID() && limits.Of(storage) != local {
			other[s.ID] = limits.Of(storage)
		}
	}
	return other
}

// insufficientStorage is nats-server's reason in a placement error.
const insufficientStorage = ", insufficient storage"

// fullServers maps each server without space to the limit that it has reached.
type fullServers map[uint64]*api.Error

func (f fullServers) ids() []uint64 { return slices.Sorted(maps.Keys(f)) }

// explain adds to a placement error the reasons why the full servers were excluded.
func (f fullServers) explain(err error) error {
	refused, ok := errors.AsType[*api.Error](err)
	if !ok || !errors.Is(refused, api.ErrNoPeers) || len(f) == 0 {
		return err
	}
	reason := insufficientStorage
	if errors.Is(f[f.ids()[0]], api.ErrInsufficientResources) {
		reason = ", miscellaneous issue (max_ha_assets is reached)"
	}
	return api.ErrNoPeers.With(refused.Description + reason)
}
