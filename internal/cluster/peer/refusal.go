package peer

// RefusalCode tells a refused server why it was refused. The values are part of the protocol between servers.
type RefusalCode string

// The refusals that the refused server acts on.
const (
	RefusedRemoved   RefusalCode = "removed"   // it was removed from the cluster
	RefusedDuplicate RefusalCode = "duplicate" // another process with its id is connected
)

// Refusal is an error with which Handler.Greet rejects a peer's handshake. The peer is sent both its code and its text.
type Refusal struct {
	Code   RefusalCode
	Reason string
}

func (r *Refusal) Error() string { return r.Reason }
