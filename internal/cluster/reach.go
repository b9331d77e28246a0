package cluster

// Isolated reports whether this server reaches no majority of the cluster's servers. A server without JetStream does
// not know them all, so it is isolated if it reaches none.
func (c *Cluster) Isolated() bool {
	if c.opts.MessagesOnly {
		return len(c.StoragePeers()) == 0
	}
	m := c.Meta()
	if m == nil || !c.Clustered() {
		return false
	}
	var servers []uint64
	for _, s := range m.Servers() {
		servers = append(servers, s.ID)
	}
	return !c.reachesMostOf(servers)
}

// ReachesLeader reports whether the stream has a leader that this server can reach. A server without a replica does not
// see elections, so it assumes that there is a leader if it reaches a majority of the replicas.
func (s *Stream) ReachesLeader() bool {
	if !s.c.Clustered() {
		return true
	}
	switch leader := s.leader(); {
	case s.rep.Load() == nil, leader == s.c.ServerID():
		return s.c.reachesMostOf(s.Servers())
	default:
		return leader != 0 && s.c.Responsive(leader)
	}
}

// reachesMostOf reports whether a majority of the given servers is responsive. This server counts if it is among them.
func (c *Cluster) reachesMostOf(servers []uint64) bool {
	reached := 0
	for _, id := range servers {
		if id == c.ServerID() || c.Responsive(id) {
			reached++
		}
	}
	return 2*reached > len(servers)
}
