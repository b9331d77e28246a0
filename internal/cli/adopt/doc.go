// Package adopt migrates streams from nats-server to cleat while clients use them, and rolls a migration back. It uses
// only the JetStream API of the two sides, each of which is a server or a cluster.
//
// Progress is recorded in the streams' metadata, so an interrupted migration can resume from any host. A stream is in
// one of these phases:
//
//	new         it exists only on the old side
//	following   the new side has a read-only copy, which is updated repeatedly
//	fenced      the old side rejects writes, and the new side does not accept them yet
//	switched    the new side serves it; the old stream is frozen and can be caught up for a rollback
//	returned    it was rolled back: the old side serves it, and the copy on the new side rejects writes
//	finished    the new side serves it, and rollback is no longer possible
//
// A fence replaces a stream's subjects, so writers get "no responders", which is a definite failure. The original
// configuration is saved in the stream's metadata.
//
// Two streams are equal if they have the same last sequence, the same gaps, and the same subject, timestamp, headers
// and data in every message. Every message is compared before the new side serves a stream: most while clients still
// write to the old side, and the rest after the fence.
package adopt
