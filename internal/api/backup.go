package api

import "time"

// HeaderIdentity in a request asks the server to include the identity of what the reply describes. For STREAM.LIST that
// is a ListOrigin. It is a header because older servers refuse unknown fields in a request, but ignore unknown headers.
const HeaderIdentity = "Nats-Stream-Identity"

// RevisionJump is how far a restore, or the promotion of a mirror, advances a bucket's revision. The lost original may
// have issued revisions that the copy never saw, and clients may hold them as fencing tokens.
const RevisionJump = 1_000_000_000

// ListOrigin identifies the cluster and the account that a list of streams belongs to.
type ListOrigin struct {
	Cluster string    `json:"cluster"` // random; a cluster that starts again without its data has a new one
	Account string    `json:"account"`
	Time    time.Time `json:"time"` // the cluster's time before the list was read
}
