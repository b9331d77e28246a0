package cluster

import (
	"github.com/cleatkv/cleat/internal/cluster/host"
	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/cluster/peers"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// repairFrame is a query from a replica under repair, or the answer to one.
type repairFrame struct {
	Group  uint64       `json:"group"`
	Member uint64       `json:"member"` // the sender
	Ask    *replica.Ask `json:"ask,omitempty"`

	LogOnly bool `json:"blind,omitempty"` // the sender has its log but no state
	State   bool `json:"state,omitempty"` // the sender requests a snapshot; echoed in the answer

	// Remains describes what is left of the member's log. It is sent while the group has no leader; see quorumloss.go.
	Remains *replica.Remains `json:"remains,omitempty"`
	// Poll requests or returns a member's Raft membership and log position, to decide whether an in-memory stream can
	// regain a quorum; see stranded.go.
	Poll *pollFrame `json:"poll,omitempty"`
	// Size requests or returns the size of the leader's replica, for a follower with a full disk; see outgrown.go.
	Size *sizeFrame `json:"size,omitempty"`

	Answer  bool        `json:"answer,omitempty"`
	Sending bool        `json:"sending,omitempty"` // a snapshot is being sent
	Leads   bool        `json:"leads,omitempty"`   // the sender leads and is in contact with a majority
	Entries []wal.Entry `json:"entries,omitempty"`
	Lacks   bool        `json:"lacks,omitempty"` // the sender lacks the first requested entry, and will never accept it
	Conf    []byte      `json:"conf,omitempty"`
}

// send queues the frame for a server. Queries are repeated, so a lost frame is harmless.
func (f *repairFrame) send(p *peers.Peers, server uint64) {
	p.SendBytes(server, peer.LaneBulk, peer.KindRepair, host.EncodeJSON(f))
}

// pollFrame is the part of a repairFrame that carries a member's Raft membership and log position.
type pollFrame struct {
	Epoch uint64       `json:"epoch"` // of the requester's assignment
	View  replica.View `json:"view"`  // in a query, the latest view that the requester knows
}
