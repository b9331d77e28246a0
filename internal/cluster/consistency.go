package cluster

import (
	"time"

	"github.com/cleatkv/cleat/internal/cluster/consistency"
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/meta"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
)

func newChecker(h *host.Host, p *peers.Peers, every time.Duration) *consistency.Checker {
	return consistency.New(consistency.Options{
		Servers: checkedServers{h, p}, Every: every, WallClock: h.Clock.Now, Logger: h.Options.Logger,
		EndTrust: func() error { return h.Records.EndTrust(host.MetaRecord) },
	})
}

// groupView adapts a group to consistency.Group and electorate.
type groupView struct{ g *group }

func (v groupView) Name() string            { return v.g.name() }
func (v groupView) Leader() uint64          { return v.g.leader() }
func (v groupView) Members() []meta.Replica { return v.g.members() }
func (v groupView) Seats() []meta.Replica   { return v.g.seats() }
func (v groupView) Call(f func())           { v.g.shard.Call(f) }

func (v groupView) Diverged(member uint64, why error) { v.g.c.repairer.diverged(v.g, member, why) }

func (v groupView) Replica() *replica.Replica {
	if s := v.g.stream; s != nil && s.gone.Load() {
		return nil
	}
	return v.g.rep.Load()
}

func (v groupView) Assignment() *meta.Stream {
	if v.g.stream == nil {
		return nil
	}
	return v.g.stream.Assignment()
}

// checkedServers adapts peers to consistency.Servers.
type checkedServers struct {
	*host.Host
	*peers.Peers
}

func (p checkedServers) SendReport(server uint64, b []byte) {
	p.SendBytes(server, peer.LaneRequests, peer.KindCompare, b)
}

func (p checkedServers) SendPositions(server uint64, b []byte) {
	p.SendBytes(server, peer.LaneRequests, peer.KindStanding, b)
}

func (p checkedServers) Peer(server uint64) consistency.Peer {
	g := p.PeerInfo(server)
	if !g.Up {
		return consistency.Peer{}
	}
	return consistency.Peer{Since: g.Since, ChecksMeta: g.MetaFormat == meta.FormatBase, Positions: g.Standings}
}
