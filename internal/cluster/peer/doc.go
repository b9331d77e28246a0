// Package peer carries what servers say to each other.
//
// It owns the connections between servers: framing with checksums, the encoding of Raft messages,
// bounded queues with a policy when full, and the knowledge of who can be reached. It promises
// that a frame arrives whole and undamaged or not at all, in order within one Flow of one
// connection, and that bulk traffic does not hold up other flows (pacer.go).
//
// It leaves the meaning of what it carries to its handler (package cluster). The
// exception is that it counts forwarded commands and their outcomes, to send several commands in
// one write (gather.go).
package peer
