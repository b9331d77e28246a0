package jetstream

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// accountInfo answers INFO with the account's usage and limits. Each server reports the bytes of the streams that it
// leads and the consumers that it delivers for. The server of the client adds up these parts.
func (c *call) accountInfo() {
	a := c.account
	if c.via != nil {
		own := c.svc.quotas.of(a.broker.Name())
		if string(c.body) == usageChanged {
			own.Invalidate()
		}
		if m := c.svc.cluster.Meta(); m == nil {
			c.refuse(api.ErrUnavailable)
		} else {
			part := a.usageHere(m, own.Limited())
			part.AccountInfoResponse = c.completeUsage(part.AccountInfoResponse)
			c.respond(&part)
		}
		return
	}
	c.readMeta(func(m *meta.Machine) {
		a.gatherFrom(c.svc.cluster.PeerIDs(), apiPrefix+"INFO", nil, func(parts []forward.Outcome) {
			total := a.usageHere(m, false)
			total.add(parts)
			c.respond(c.completeUsage(total.AccountInfoResponse))
		})
	})
}

// completeUsage adds the header, the API statistics and the limits.
func (c *call) completeUsage(r *api.AccountInfoResponse) *api.AccountInfoResponse {
	r.Header, r.Domain = c.header(), c.svc.opts.Domain
	r.RaisesReplicas = c.svc.opts.Clustered && c.svc.opts.Defaults.MinReplicas != 1
	r.API = api.APIStats{Level: api.Level, Total: c.account.total.Load(), Errors: c.account.errors.Load()}
	if r.Tiers == nil {
		r.Limits = c.limits
	}
	return r
}

// accountGrant answers grantSubject.
func (c *call) accountGrant() {
	name := c.account.broker.Name()
	status := c.svc.status(name)
	g := grant{Enabled: status.Enabled, Issued: status.Issued}
	if g.Enabled {
		g.Limits = c.svc.quotas.ownLimits(name)
	}
	c.respond(&g)
}
