// Package membership decides which servers belong to the cluster.
//
// Joiner makes this server a member, admits others, and checks each handshake. Roster maintains the meta group's
// records of the servers and its voters. Witness remembers enough about each peer to detect a restored disk or a clone.
// They reach the meta group through MetaGroup, and never open or touch a stream's replica.
package membership
