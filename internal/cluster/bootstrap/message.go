package bootstrap

import (
	"slices"

	"github.com/cleatkv/cleat/internal/cluster/meta"
)

// Genesis is a cluster about to be.
type Genesis struct {
	Cluster uint64        `json:"cluster"`
	Servers []meta.Server `json:"servers"` // the founders, sorted by id, members numbered from 1
}

// Has reports whether a server is one of the founders.
func (g *Genesis) Has(server uint64) bool {
	return slices.ContainsFunc(g.Servers, func(s meta.Server) bool { return s.ID == server })
}

// proposer is the founder that proposed it, and alone can found the cluster or take the genesis back.
func (g *Genesis) proposer() *meta.Server { return &g.Servers[0] }

// The steps of a message.
const (
	StepPropose  = "propose"
	StepAccept   = "accept"
	StepCommit   = "commit"
	StepWithdraw = "withdraw" // the genesis will never be; from its proposer
	StepNotice   = "notice"
)

// Message is what servers say to each other until they belong to a cluster.
type Message struct {
	Step    string   `json:"step"`
	Genesis *Genesis `json:"genesis,omitempty"` // of all but a notice
	Notice  *Notice  `json:"notice,omitempty"`
}

// Valid reports whether a message that came in has what its step needs.
func (m *Message) Valid() bool {
	if m.Step == StepNotice {
		return m.Notice != nil
	}
	return m.Genesis != nil && len(m.Genesis.Servers) > 0
}

// Notice is what a server tells all others again and again for as long as it belongs to no cluster. A
// member answers with the id of its cluster alone.
type Notice struct {
	Cluster uint64 `json:"cluster,omitempty"`
	// Others are the servers that its routes lead to, itself left out; with id, name and route.
	Others []meta.Server `json:"others,omitempty"`
	// Missing are routes that nobody has answered, as words for people.
	Missing []string `json:"missing,omitempty"`
	// Hearsay is set where its own routes name nobody else: Others and Missing are those of the servers that name it.
	Hearsay bool `json:"hearsay,omitempty"`
	// Assumed is the sender's Routes.Assumed.
	Assumed map[string]uint64 `json:"assumed,omitempty"`
	// Unprepared is the sender's Facts.Unprepared.
	Unprepared bool `json:"unprepared,omitempty"`
}

// Answer is what a member of a cluster says to a server that belongs to none; nil: nothing.
//
// Nothing that a member says has an answer: who has asked may be a member by the time it hears that, and the two would
// go on answering each other for as long as they are connected.
func Answer(cluster uint64, m *Message) *Message {
	switch {
	case m.Step == StepCommit || m.Step == StepWithdraw:
		return nil
	case m.Step == StepNotice && m.Notice.Cluster != 0:
		return nil
	case m.Step != StepNotice && m.Genesis.Cluster == cluster:
		return &Message{Step: StepCommit, Genesis: m.Genesis}
	}
	return &Message{Step: StepNotice, Notice: &Notice{Cluster: cluster}}
}
