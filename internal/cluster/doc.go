// Package cluster owns the replicas on this server and reconciles them with the meta group's records: it opens,
// configures, maintains, repairs and drops them, and routes commands to their leaders.
//
// A command is proposed at most once, in its caller's order, and has one of four outcomes: applied, refused,
// unavailable (not applied) or unknown. No data is deleted without a committed command of the meta group.
//
// Its subpackages own the server's shared state (host), the connections to other servers (peers), the cluster's
// membership (membership), and replica placement (placer). None of them imports this package.
package cluster
