package cluster

// Excluded returns an error if this server must not serve applications, because it is not a member of the cluster that they
// expect, or waits for an upgrade. Unlike a partition, that lasts until an operator acts.
func (c *Cluster) Excluded() error {
	select {
	case <-c.Formed():
	default:
		return c.joiner.Barrier.Waiting()
	}
	if c.Removed() {
		return errRemoved
	}
	if outnumbered, err := c.joiner.Misplaced(); outnumbered {
		return err
	}
	return nil
}

// Removed reports whether this server has learned that it was removed or replaced. The server must have joined.
func (c *Cluster) Removed() bool {
	if self := c.Meta().Server(c.ServerID()); self != nil && self.Removed {
		return true
	}
	// A peer's word may be outdated, so it counts only while no leader keeps this server informed.
	return c.joiner.ToldRemoved() && c.MetaLeader() == 0
}
