// Package lock implements locks and elections on any bucket.
//
// The holder of a lock is its key, attached to a lease, and the key's revision is the fencing token. The server keeps the
// queue and decides who holds the lock. The client takes a ticket (ticket.go), renews all its tickets together
// (renewals.go), and makes the holder stop before its lease can expire (hold.go).
//
// If the server declines the lock requests, the client takes the same lock with ordinary writes (fallback*.go). The two
// kinds of contender exclude each other.
package lock
