package cluster

import (
	"errors"
	"maps"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// reserve prepares the storage limits to include in a command that creates or updates a stream. It returns them in the
// form that the cluster format supports, along with the servers that have no space for the stream. From cluster format
// meta.FormatAdmission on, the meta group checks the limits when it applies the command. In older formats only the
// proposing server checks them, so concurrent requests can exceed them.
func (c *Cluster) reserve(account string, cfg *api.StreamConfig, l meta.Limits) (_ meta.Limits, full fullServers, refused *api.Error) {
	m, r := c.Meta(), l.Reserve
	l.Filtered = len(cfg.Origins()) > 0 && c.Understands(meta.FormatConsumers)
	if m == nil || r == nil {
		l.Reserve = nil
		return l, nil, nil
	}
	if refused = m.CheckCost(account, cfg, l.Filtered); refused != nil {
		return l, nil, refused
	}
	refused, full = m.CheckReservations(account, cfg, r)
	if c.Understands(meta.FormatAdmission) {
		return meta.Limits{StreamStore: l.StreamStore, StreamMemory: l.StreamMemory, BytesNeeded: l.BytesNeeded, Filtered: l.Filtered, Reserve: r}, full, nil
	}
	l.Reserve = nil
	if s := m.Stream(meta.Key{Account: account, Name: cfg.Name}); s != nil {
		for _, member := range s.Members() {
			if err := full[member.Server]; err != nil {
				return l, full, err
			}
		}
	} else if err := full[c.ServerID()]; err != nil && !c.Clustered() {
		return l, full, err
	}
	return l, full, refused
}

// fullServers maps each server without space to the limit that it has reached.
type fullServers map[uint64]*api.Error

func (f fullServers) ids() []uint64 { return slices.Sorted(maps.Keys(f)) }

// explain adds to a placement error the reasons why the full servers were excluded.
func (f fullServers) explain(err error) error {
	refused, ok := errors.AsType[*api.Error](err)
	if !ok || !errors.Is(refused, api.ErrNoPeers) || len(f) == 0 {
		return err
	}
	reason := ", insufficient storage"
	if errors.Is(f[f.ids()[0]], api.ErrInsufficientResources) {
		reason = ", miscellaneous issue (max_ha_assets is reached)"
	}
	return api.ErrNoPeers.With(refused.Description + reason)
}
