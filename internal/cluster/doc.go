// Package cluster holds the replicas on this server and makes them match what the meta group has decided: it opens,
// configures, maintains, repairs and drops them, and routes commands to their leaders.
//
// A command is proposed at most once, in the order of its caller, and its outcome is reported truthfully: refused,
// done, unavailable or unknown. Nothing is deleted without a committed command of the meta group.
//
// Its subpackages own the server's shared state (host), the other servers (peers), which of them are members
// (membership), and where replicas go (placer). None of them imports this package.
package cluster
