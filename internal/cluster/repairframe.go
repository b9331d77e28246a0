package cluster

import (
	"encoding/json"
	"fmt"

	"github.com/cleatkv/cleat/internal/cluster/peer"
	"github.com/cleatkv/cleat/internal/replica"
	"github.com/cleatkv/cleat/internal/wal"
)

// repairFrame asks on behalf of a lost replica, or answers.
type repairFrame struct {
	Group  uint64       `json:"group"`
	Member uint64       `json:"member"` // who asks; in an answer, who answers
	Ask    *replica.Ask `json:"ask,omitempty"`

	LogOnly bool `json:"blind,omitempty"` // who asks is not lost, but has no state
	State   bool `json:"state,omitempty"` // it wants that of who is asked; in an answer, it did

	// Remains is what the member has, of a group that nobody leads; see quorumloss.go.
	Remains *replica.Remains `json:"remains,omitempty"`
	// Poll asks for the view of a member of a stream in memory, or gives it; see stranded.go.
	Poll *pollFrame `json:"poll,omitempty"`

	Answer  bool        `json:"answer,omitempty"`
	Sending bool        `json:"sending,omitempty"` // the state
	Leads   bool        `json:"leads,omitempty"`   // with a majority
	Entries []wal.Entry `json:"entries,omitempty"`
	Lacks   bool        `json:"lacks,omitempty"` // the first entry, for good
	Conf    []byte      `json:"conf,omitempty"`
}

// send queues the frame for a server. If it is lost, the question is repeated soon.
func (f *repairFrame) send(p *peers, server uint64) {
	b, err := json.Marshal(f)
	if err != nil {
		panic(fmt.Sprintf("cluster: encode %T: %v", f, err)) // Our own type, always encodable.
	}
	p.sendBytes(server, peer.LaneBulk, peer.KindRepair, b)
}
