package api

// Requests about placement, below the API prefix.
const (
	LayoutSubject      = "CLEAT.LAYOUT"
	ReplicaMoveSubject = "CLEAT.REPLICA.MOVE" // followed by the account and the stream
)

// Layout says which servers hold the replicas of which streams.
type Layout struct {
	UniqueTag string         `json:"unique_tag,omitempty"`
	Servers   []LayoutServer `json:"servers"`
	Streams   []LayoutStream `json:"streams"`
}

// LayoutServer is a member of the cluster, or a removed server that is still assigned replicas.
type LayoutServer struct {
	ID      string   `json:"id"` // peer id
	Name    string   `json:"name"`
	Tags    []string `json:"tags,omitempty"`
	Online  bool     `json:"online"`
	Removed bool     `json:"removed,omitempty"`
}

// LayoutStream is the placement of one stream's replicas.
type LayoutStream struct {
	Account string   `json:"account"`
	Name    string   `json:"name"`
	Tags    []string `json:"tags,omitempty"`   // placement tags
	Servers []string `json:"servers"`          // peer ids
	Moving  bool     `json:"moving,omitempty"` // its replicas are being changed; Servers is the state before
}

// LayoutResponse is the reply to a LayoutSubject request. It lists all streams for the system account, and only its own
// streams for any other account.
type LayoutResponse struct {
	Header
	*Layout
}

// ReplicaMoveRequest is the body of ReplicaMoveSubject. Both fields are peer ids.
type ReplicaMoveRequest struct {
	From string `json:"from"`
	To   string `json:"to"`
}

// RemovalRequest is the body of SERVER.REMOVE. It extends nats-server's request with AcceptDataLoss.
type RemovalRequest struct {
	ServerRemoveRequest
	// AcceptDataLoss removes the server even if streams lose their quorum or their only replica.
	AcceptDataLoss bool `json:"accept_data_loss,omitempty"`
}
