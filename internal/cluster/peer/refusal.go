package peer

// RefusalCode tells a refused server why it was refused. The values are part of the protocol between servers.
type RefusalCode string

// The refusals that the refused server acts on.
const (
	RefusedRemoved   RefusalCode = "removed"   // it was removed from the cluster
	RefusedDuplicate RefusalCode = "duplicate" // another process with its id is connected
)

// Refusal is an error of Handler.Greet whose code is sent along with its text.
type Refusal struct {
	Code   RefusalCode
	Reason string
}

func (r *Refusal) Error() string { return r.Reason }
