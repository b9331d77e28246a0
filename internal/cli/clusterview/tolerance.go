package clusterview

import (
	"fmt"

	"github.com/cleatkv/cleat/internal/cli"
)

// Tolerance describes replicated streams that tolerate fewer server failures than the cluster does.
type Tolerance struct {
	ServerFailures int    `json:"server_failures"` // that the meta group tolerates
	StreamFailures int    `json:"stream_failures"` // that the streams tolerate
	Streams        int    `json:"streams"`
	Text           string `json:"text"`
}

func tolerated(voters int) int { return (voters - 1) / 2 }

// Tolerance returns nil unless streams have too few replicas to tolerate as many failures as the servers would. It leaves
// out those that tolerate none, because Client.Risks lists them.
func (v *View) Tolerance() *Tolerance {
	servers := 0
	for _, s := range v.Servers {
		if !v.outsider(s) {
			servers++
		}
	}
	t := &Tolerance{ServerFailures: tolerated(min(servers, metaVotersMax))}
	var first *Group
	for _, g := range v.Groups {
		if n := tolerated(g.Replicas); n > 0 && n < t.ServerFailures && g.Lost == "" {
			t.Streams++
			if first == nil {
				first, t.StreamFailures = g, n
			}
		}
	}
	if first == nil {
		return nil
	}
	what := first.name().String() + " tolerates"
	if t.Streams > 1 {
		what = fmt.Sprintf("%s and %d more tolerate", first.name(), t.Streams-1)
	}
	t.Text = fmt.Sprintf("%s only %s, although %d servers would tolerate %d; that needs %d replicas of each",
		what, cli.Plural(t.StreamFailures, "failure"), servers, t.ServerFailures, 2*t.ServerFailures+1)
	return t
}
