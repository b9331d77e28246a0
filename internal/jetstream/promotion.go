package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/kv"
)

// inheritOriginTTL gives a bucket's mirror its origin's TTL if the update promotes it and leaves its TTL unchanged. Its
// keys would otherwise become permanent. It then calls next.
func (c streamCall) inheritOriginTTL(old, cfg *api.StreamConfig, next func()) {
	cs := c.svc.cluster.Stream(c.account.broker.Name(), cfg.Name)
	promotes := old != nil && old.Mirror != nil && cfg.Mirror == nil
	if !promotes || cs == nil || !kv.IsBucket(cfg.Name) || cfg.MaxAge != old.MaxAge {
		next()
		return
	}
	c.lookUp(cs, infoSubject, forward.GatherTimeout, func(info *api.StreamInfo, _ bool) {
		if info.Mirror != nil && info.Mirror.Rules != nil && info.Mirror.Rules.MaxAge > 0 && !cfg.Sealed {
			cfg.MaxAge = info.Mirror.Rules.Shorter(cfg.MaxAge)
			cfg.DuplicateWindow = min(cfg.DuplicateWindow, cfg.MaxAge)
		}
		c.later(next)
	})
}
