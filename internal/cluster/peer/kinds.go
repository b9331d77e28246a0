package peer

// Kind identifies the payload of a frame. The values are part of the protocol between servers: never change or reuse
// one. Each payload is described where it is encoded.
//
// A server closes the connection on a kind that it does not know, so send a new kind only to servers that have
// announced support for it.
type Kind uint8

// Frames that the transport handles itself.
const (
	kindHello Kind = 1
	kindPing  Kind = 2
	kindPong  Kind = 3
	kindPart  Kind = 4

	// KindFirst is the lowest kind that is passed to the Handler.
	KindFirst Kind = 16
)

// Frame kinds used by package cluster. Do not reuse 17, which an earlier release used.
const (
	KindRaft     Kind = 16 // a sequence of Raft messages
	KindGenesis  Kind = 19 // a bootstrap step
	KindJoin     Kind = 20 // a join request or its answer
	KindSnapshot Kind = 21 // see package transfer
	KindCompare  Kind = 22 // a digest report, see package consistency
	KindAlive    Kind = 23 // the sender's heartbeat
	KindRepair   Kind = 24 // a query from a replica under repair, or its answer
	KindStanding Kind = 26 // log position reports, see package consistency
	KindProgress Kind = 27 // the sender's log progress and its connected peers
	KindVitals   Kind = 28 // a ping with a progress report, a request for an fsync, or the answer to either
	KindRoutes   Kind = 40 // the addresses of the servers that the sender is connected to
	KindDiskFull Kind = 41 // the sender's disk is full; no payload

	KindRemovalRoom Kind = 42 // the sender's quota.RemovalRoom: | paced varint | urgent varint | last varint |
	KindCapacity    Kind = 45 // storage limits, and promises of space for new replicas, as JSON; from format 19
)

// Frames of package routes, which carries core NATS traffic.
const (
	KindAskInterest Kind = 48 // a request for all subscriptions
	KindInterest    Kind = 49 // subscription changes, or all subscriptions
	KindMessage     Kind = 50
	KindClientURLs  Kind = 51 // where clients reach the sender
	KindLeafMessage Kind = 52 // a message that arrived over a leaf connection
	KindLeafURLs    Kind = 53 // where leaf nodes reach the sender
	KindTraced      Kind = 54 // a message that is being traced
	KindServices    Kind = 60 // changes of the subjects that JetStream serves, for a server without JetStream
	KindRelayed     Kind = 61 // a message to such a subject, from a server without JetStream
	KindSessions    Kind = 62 // the owners of sessions that are held or have ended, see package dismiss
)

// Frame kinds used by package forward and the JetStream front end. Do not reuse 66, which an earlier release used.
const (
	KindOutcome  Kind = 18 // the result of a command
	KindCommand  Kind = 25 // a command for the leader of a group
	KindRequest  Kind = 64 // an API request
	KindAnswer   Kind = 65 // the reply to an API request
	KindWatchers Kind = 67 // the watchers that the sender delivers to
	KindTry      Kind = 68 // a direct get for a server with a replica, which may return it
	KindReturned Kind = 69 // a direct get that the sender cannot answer
	KindPass     Kind = 70 // a request to pass on to the leader, which the sender cannot reach
	KindFenced   Kind = 71 // a command for the leader of one term
)
