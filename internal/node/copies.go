package node

import (
	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// copiers implements authz.Copies with the meta group's records. A server without JetStream has none.
type copiers struct{ n *node }

func (c copiers) meta() *meta.Machine {
	if c.n.cluster == nil {
		return nil
	}
	return c.n.cluster.Meta()
}

func (c copiers) MayHaveCopies(user api.Copier) bool {
	m := c.meta()
	return m != nil && m.MayHaveCopies(user)
}

func (c copiers) Origins(user api.Copier, account, stream string) []*api.StreamSource {
	if m := c.meta(); m != nil {
		return m.Stream(meta.Key{Account: account, Name: stream}).OriginsOf(user)
	}
	return nil
}
