package jetstream

import (
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/tenant"
)

// await starts a read, and counts the request in a backlog until the read calls done. If the backlog is full, done gets
// cluster.ErrUnavailable instead.
func (c *call) await(b *tenant.Backlog, read func(done func(error)), done func(error)) {
	tracked := b.Track(len(c.body)+len(c.reply), done)
	if tracked == nil {
		done(cluster.ErrUnavailable)
		return
	}
	read(tracked)
}

// findStream is cluster.Cluster.FindStream for a request, which counts as waiting meanwhile.
func (c *call) findStream(account, name string, done func(*cluster.Stream, error)) {
	var found *cluster.Stream
	c.await(&c.tenant().MetaReads, func(done func(error)) {
		c.svc.cluster.FindStream(account, name, func(cs *cluster.Stream, err error) {
			found = cs
			done(err)
		})
	}, func(err error) { done(found, err) })
}
