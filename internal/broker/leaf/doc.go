// Package leaf joins accounts of this server with accounts of servers that do not belong to its cluster: leaf nodes.
//
// One end connects, the other listens; one is the hub, the other a leaf of it, whichever side connected. Each tells the other
// what its clients subscribe to and what it serves itself, and gets the messages for that. Requests to the JetStream of a
// domain are such messages, too, so a client reaches the buckets of all domains through whichever server is near; what
// has no domain in its name stays where it is.
//
// It owns the listener, the connections to the servers in the configuration (which it opens again for as long as they are
// wanted), what was announced over each connection, and the detection of loops. It promises that a message crosses a connection
// once, and never goes back to the cluster that it came from. Which messages may go on to whom, and everything else within
// the server, it leaves to the broker.
//
// A connection has one goroutine that reads. What is sent waits in the outbox of a broker.Client and is written by a goroutine
// that ends when nothing is left.
package leaf
