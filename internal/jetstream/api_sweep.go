package jetstream

import (
	"cmp"
	"encoding/json"
	"slices"

	"github.com/cleatkv/cleat/internal/api"
	"github.com/cleatkv/cleat/internal/cluster"
	"github.com/cleatkv/cleat/internal/cluster/forward"
	"github.com/cleatkv/cleat/internal/stream"
)

// replicaSweepSubject asks one server for its api.ReplicaSweep. The stream name follows it, and the body is an api.SweepPosition.
const replicaSweepSubject = "CLEAT.REPLICAS.SWEEP."

// sweep handles an api.SweepRequest.
func (c keysCall) sweep() {
	var req api.SweepRequest
	switch {
	case !c.decodeRequired(&req):
	case req.Position == api.SweepPosition{}:
		c.atReplica(c.cs, func() { c.read(c.cs, func(m *stream.Stream) { c.beginSweep(m, req.Revision) }) })
	case req.Position.Group != c.cs.Assignment().Group:
		c.refuse(api.ErrStreamNotFound) // It was deleted, and created again.
	default:
		c.sweepReplicas(req.Position)
	}
}

func (c keysCall) beginSweep(m *stream.Stream, revision uint64) {
	if index, ok := m.PurgedThrough(revision); ok {
		c.sweepReplicas(api.SweepPosition{Group: c.cs.Assignment().Group, Index: index})
	} else {
		c.respond(&api.SweepResponse{Header: c.header()})
	}
}

// sweepReplicas demands the sweep on every server with a replica, and replies with their progress.
func (c keysCall) sweepReplicas(at api.SweepPosition) {
	self, servers := c.svc.cluster.ServerID(), c.cs.Servers()
	body, _ := json.Marshal(at) // Numbers always encode.
	c.gather(c.cs, []uint64{self}, apiPrefix+replicaSweepSubject+c.cs.Name(), body, func(parts []forward.Outcome) {
		resp := &api.SweepResponse{Header: c.header(), Position: at}
		for _, server := range servers {
			var r api.ReplicaSweep
			i := slices.IndexFunc(parts, func(o forward.Outcome) bool { return o.From == server })
			if server == self {
				r = demandSweep(c.cs, at.Index)
			} else if i < 0 || json.Unmarshal(parts[i].Body, &r) != nil {
				r = api.ReplicaSweep{Delay: "the server is unreachable, or older than cleat 0.14"}
			}
			r.Server = c.svc.cluster.PeerName(server)
			resp.Replicas = append(resp.Replicas, r)
		}
		slices.SortFunc(resp.Replicas, func(a, b api.ReplicaSweep) int { return cmp.Compare(a.Server, b.Server) })
		c.respond(resp)
	})
}

// serveReplicaSweep handles replicaSweepSubject.
func (c *call) serveReplicaSweep() {
	var at api.SweepPosition
	if !c.decodeRequired(&at) {
		return
	}
	if cs := c.svc.cluster.Stream(c.account.broker.Name(), c.name()); cs != nil && cs.Assignment().Group == at.Group {
		c.respond(demandSweep(cs, at.Index))
	} else {
		c.refuse(api.ErrStreamNotFound)
	}
}

func demandSweep(cs *cluster.Stream, index uint64) api.ReplicaSweep {
	p := cs.DemandSweep(index)
	return api.ReplicaSweep{Done: p.Done, WrittenBytes: p.Written, MaxBytes: p.Size, Delay: p.Delayed.Explanation()}
}
