// Package membership decides which servers belong to the cluster.
//
// Joiner makes this server a member, admits other servers, and checks each handshake. Roster maintains the meta group's
// server records and its set of voters. Witness remembers enough about each peer to detect a restored disk or a cloned
// data directory. They reach the meta group through MetaGroup, and never access a stream's replica.
package membership
