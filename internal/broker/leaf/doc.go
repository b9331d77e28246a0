// Package leaf implements leaf node connections, which join an account of this server with an account of a server
// outside its cluster.
//
// One end is the hub and the other is the leaf, regardless of which one dialed. Each end announces its subscriptions
// and receives the matching messages. Requests to a JetStream domain are ordinary messages, so a client reaches the
// buckets of all domains through its local server. JetStream subjects without a domain stay local.
//
// The package owns the listener, the connections to the configured remotes, the interest announced on each connection,
// and loop detection. It guarantees that a message crosses a connection at most once, that it never returns to the
// cluster it came from, and that one client's messages reach a stream in order (see entry.go and takeover.go).
// Authentication belongs to auth.Sessions, and routing within the server belongs to the broker.
//
// Each connection has one reader goroutine. Output waits in the outbox of a broker.Client, and a writer goroutine runs
// while the outbox is not empty.
package leaf
